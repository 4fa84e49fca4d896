"""Manual pages and completion: what is generated works in the programs that read it."""

import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder

from tools.docs_commands import commands

BASH = """
source '{file}'
COMP_WORDS=({words}); COMP_CWORD=$(( ${{#COMP_WORDS[@]}} - 1 )); _strongroom
echo "${{COMPREPLY[@]}}"
"""
ZSH = """
compadd() {{ shift; print -r -- $@ }}
_files() {{ print files }}
complete_() {{ words=({words}); CURRENT=$#words; source '{file}' }}
complete_
"""
SHELLS = [
    pytest.param(name, marks=pytest.mark.skipif(shutil.which(name) is None, reason=f"no {name}"))
    for name in ("bash", "zsh", "fish")
]
TRIED = [
    ("strongroom sec", {"secret"}, {"events"}),
    ("strongroom secret ro", {"rotate", "rollback"}, {"create"}),
    ("/opt/bin/strongroom secret create --l", {"--label"}, {"--wait"}),
    ("strongroom events --format ''", {"table", "json"}, {"--follow"}),
    ("strongroom-agent run --mounts ''", {"kernel", "given"}, {"--run-dir"}),
    # A name that somebody gave is no command.
    ("strongroom secret inspect secret --f", {"--format"}, {"create"}),
]


def offered(shell: str, program: str) -> set[str]:
    done = subprocess.run([shell, "-c", program], capture_output=True, text=True, check=False)
    assert done.returncode == 0
    assert done.stderr == ""
    return set(done.stdout.split())


@pytest.mark.parametrize(("words", "some", "never"), TRIED)
def test_bash_completes(root: Path, words: str, some: set[str], never: set[str]) -> None:
    file = root / "packaging" / "completion" / "strongroom.bash"
    found = offered("bash", BASH.format(file=file, words=words))
    assert some <= found
    assert not never & found


@pytest.mark.skipif(shutil.which("zsh") is None, reason="no zsh")
@pytest.mark.parametrize(("words", "some", "never"), TRIED)
def test_zsh_completes(root: Path, words: str, some: set[str], never: set[str]) -> None:
    """Of what it is given the shell itself leaves out what does not begin with the word."""
    file = root / "packaging" / "completion" / "_strongroom"
    found = offered("zsh", ZSH.format(file=file, words=words))
    assert some <= found
    if words.endswith("''"):
        assert not never & found


@pytest.mark.skipif(shutil.which("fish") is None, reason="no fish")
@pytest.mark.parametrize(("words", "some", "never"), TRIED)
def test_fish_completes(root: Path, words: str, some: set[str], never: set[str]) -> None:
    file = root / "packaging" / "completion" / "strongroom.fish"
    typed = words.removesuffix("''")
    found = offered("fish", f"source '{file}'; complete -C'{typed}'")
    assert some <= found
    assert not never & found


def complete(root: Path, shell: str, words: str) -> set[str]:
    """Return what a shell offers at the end of a line."""
    directory = root / "packaging" / "completion"
    if shell == "fish":
        line = words.removesuffix("''")
        return offered(shell, f"source '{directory}/strongroom.fish'; complete -C'{line}'")
    program, name = (BASH, "strongroom.bash") if shell == "bash" else (ZSH, "_strongroom")
    return offered(shell, program.format(file=directory / name, words=words))


@pytest.fixture
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The place of a program `strongroom`, whose answers a test chooses."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "bin").mkdir()
    (path := tmp_path / "bin" / "strongroom").touch(0o755)
    return path


@pytest.mark.parametrize("shell", SHELLS)
def test_names_come_from_the_typed_program_and_are_never_run(
    root: Path, program: Path, shell: str
) -> None:
    program.write_text("#!/bin/sh\ncat >asked; printf '%s\\n' db 'd$(>ran)' 'd`>ran`' 'd;>ran'")
    found = complete(root, shell, f"{program} --context prod secret rm d")
    assert found == {"db", "d$(>ran)", "d`>ran`", "d;>ran"}
    assert Path("asked").read_text() == "--context\0prod\0secret\0rm\0d\0"
    assert not Path("ran").exists()


@pytest.mark.parametrize("shell", SHELLS)
def test_a_context_is_completed_by_its_name_and_never_by_a_command(
    root: Path, program: Path, shell: str
) -> None:
    program.write_text("#!/bin/sh\necho prod")
    assert complete(root, shell, f"{program} --context p") == {"prod"}
    program.write_text("#!/bin/sh\n")
    assert "secret" not in complete(root, shell, f"{program} --context ''")


@pytest.mark.parametrize("shell", SHELLS)
def test_completion_gives_up_silently_on_a_program_that_hangs(
    root: Path, program: Path, shell: str
) -> None:
    program.write_text("#!/bin/sh\necho error >&2; sleep 5; echo db")
    found = complete(root, shell, f"{program} secret rm d")
    assert "db" not in found
    assert shell == "zsh" or not found  # zsh itself leaves out the flags


@pytest.mark.parametrize(
    ("shell", "name"),
    [("bash", "strongroom.bash"), ("zsh", "_strongroom"), ("fish", "strongroom.fish")],
)
def test_the_command_prints_the_completion_of_a_shell(root: Path, shell: str, name: str) -> None:
    printed = subprocess.run(
        [sys.executable, "-m", "strongroom", "completion", shell], capture_output=True, check=True
    ).stdout
    assert printed == (root / "packaging" / "completion" / name).read_bytes()


def test_the_wheel_brings_what_pages_and_messages_name(root: Path, tmp_path: Path) -> None:
    """Manual pages, completion, units, launchers and docs/, below the installation's prefix."""
    wheel = next(WheelBuilder(str(root)).build(directory=str(tmp_path), versions=["standard"]))
    with zipfile.ZipFile(wheel) as archive:
        inside = {name.partition(".data/data/")[2] or name for name in archive.namelist()}
    assert {f"share/man/man1/{page.name}" for page in (root / "packaging/man").iterdir()} <= inside
    for kind in ("bin", "systemd"):
        brought = {f"packaging/{kind}/{one.name}" for one in (root / "packaging" / kind).iterdir()}
        assert {f"share/strongroom/{name}" for name in brought} <= inside
    pages = {page.relative_to(root) for page in (root / "docs").rglob("*.md")}
    assert {f"share/doc/strongroom/{page}" for page in pages} <= inside
    assert {"strongroom/completion/strongroom.fish", "strongroom/cluster/cli/main.py"} <= inside


def test_every_command_has_a_manual_page(root: Path) -> None:
    for command in commands():
        program, noun = command.split()[:2]
        page = program if program == "strongroom-agent" else f"{program}-{noun}"
        text = (root / "packaging" / "man" / f"{page}.1").read_text()
        assert f'.SS "{command}"'.replace("-", "\\-") in text, command


@pytest.mark.skipif(shutil.which("groff") is None, reason="no groff")
def test_roff_takes_every_page_without_a_warning(root: Path) -> None:
    pages = sorted(map(str, (root / "packaging" / "man").glob("*.1")))
    for page in pages:
        done = subprocess.run(
            ["groff", "-man", "-ww", "-z", "-Tutf8", page], capture_output=True, text=True,
            check=False,
        )  # fmt: skip
        assert done.returncode == 0
        assert done.stderr == ""


def test_no_page_is_left_of_a_command_that_is_gone(root: Path) -> None:
    nouns = {command.split()[1] for command in commands() if command.startswith("strongroom ")}
    expected = {"strongroom", "strongroom-agent", *(f"strongroom-{noun}" for noun in nouns)}
    assert {page.stem for page in (root / "packaging" / "man").glob("*")} == expected
