"""The generated man pages and completion scripts work in groff, bash, zsh and fish."""

import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder

from tools import docs_man
from tools.docs_commands import commands
from tools.docs_examples import load_examples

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
    ("strongroom lab task ''", {"leaked-password", "stolen-node"}, {"--hint"}),
    ("strongroom lab task --h", {"--hint"}, {"stolen-node"}),
    ("strongroom lab --scenario ''", {"tour", "failover"}, {"task", "--auto"}),
    ("strongroom completion ''", {"bash", "zsh", "fish"}, {"--names"}),
    # The value of --generate is optional.
    ("strongroom secret create db --generate --l", {"--label"}, {"hex"}),
    # A name that somebody gave is no command.
    ("strongroom secret inspect secret --f", {"--format"}, {"create"}),
]


def run_completion(shell: str, program: str) -> set[str]:
    done = subprocess.run([shell, "-c", program], capture_output=True, text=True, check=False)
    assert done.returncode == 0
    assert done.stderr == ""
    return set(done.stdout.split())


@pytest.mark.parametrize(("words", "some", "never"), TRIED)
def test_bash_completes_commands_flags_and_choices(
    root: Path, words: str, some: set[str], never: set[str]
) -> None:
    file = root / "packaging" / "completion" / "strongroom.bash"
    found = run_completion("bash", BASH.format(file=file, words=words))
    assert some <= found
    assert not never & found


@pytest.mark.skipif(shutil.which("zsh") is None, reason="no zsh")
@pytest.mark.parametrize(("words", "some", "never"), TRIED)
def test_zsh_completes_commands_flags_and_choices(
    root: Path, words: str, some: set[str], never: set[str]
) -> None:
    """zsh filters candidates by prefix itself, so the completion script may offer extra words."""
    file = root / "packaging" / "completion" / "_strongroom"
    found = run_completion("zsh", ZSH.format(file=file, words=words))
    assert some <= found
    if words.endswith("''"):
        assert not never & found


@pytest.mark.skipif(shutil.which("fish") is None, reason="no fish")
@pytest.mark.parametrize(("words", "some", "never"), TRIED)
def test_fish_completes_commands_flags_and_choices(
    root: Path, words: str, some: set[str], never: set[str]
) -> None:
    file = root / "packaging" / "completion" / "strongroom.fish"
    typed = words.removesuffix("''")
    found = run_completion("fish", f"source '{file}'; complete -C'{typed}'")
    assert some <= found
    assert not never & found


def complete(root: Path, shell: str, words: str) -> set[str]:
    """Return the completions that a shell offers at the end of the command line `words`."""
    directory = root / "packaging" / "completion"
    if shell == "fish":
        line = words.removesuffix("''")
        return run_completion(shell, f"source '{directory}/strongroom.fish'; complete -C'{line}'")
    program, name = (BASH, "strongroom.bash") if shell == "bash" else (ZSH, "_strongroom")
    return run_completion(shell, program.format(file=directory / name, words=words))


@pytest.fixture
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty executable named `strongroom`, into which a test writes its own script."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "bin").mkdir()
    (path := tmp_path / "bin" / "strongroom").touch(0o755)
    return path


@pytest.mark.parametrize("shell", SHELLS)
def test_shell_completion_never_executes_shell_code_embedded_in_a_suggested_name(
    root: Path, program: Path, shell: str
) -> None:
    program.write_text("#!/bin/sh\ncat >asked; printf '%s\\n' db 'd$(>ran)' 'd`>ran`' 'd;>ran'")
    found = complete(root, shell, f"{program} --context prod secret rm d")
    assert found == {"db", "d$(>ran)", "d`>ran`", "d;>ran"}
    assert Path("asked").read_text() == "--context\0prod\0secret\0rm\0d\0"
    assert not Path("ran").exists()


@pytest.mark.parametrize("shell", SHELLS)
def test_context_flag_completes_context_names_and_no_commands(
    root: Path, program: Path, shell: str
) -> None:
    program.write_text("#!/bin/sh\necho prod")
    assert complete(root, shell, f"{program} --context p") == {"prod"}
    program.write_text("#!/bin/sh\n")
    assert "secret" not in complete(root, shell, f"{program} --context ''")


@pytest.mark.parametrize("shell", SHELLS)
def test_shell_completion_gives_up_silently_if_strongroom_hangs(
    root: Path, program: Path, shell: str
) -> None:
    program.write_text("#!/bin/sh\necho error >&2; sleep 5; echo db")
    assert complete(root, shell, f"{program} secret rm d") == set()


@pytest.mark.parametrize("shell", SHELLS)
@pytest.mark.parametrize(
    "words", ["secret create", "secret rotate db --overlap", "token rm", "lab task --student"]
)
def test_only_files_are_offered_for_a_value_that_is_not_known(root, program, shell, words):
    program.write_text("#!/bin/sh\n")
    assert complete(root, shell, f"{program} {words} ''") <= {"bin/"}


@pytest.mark.parametrize("shell", SHELLS)
def test_service_flag_of_the_agent_completes_the_names_that_strongroom_lists(root, program, shell):
    program.write_text("#!/bin/sh\necho web")
    program.with_name("strongroom-agent").touch(0o755)
    assert complete(root, shell, f"{program}-agent exec --service w") == {"web"}


@pytest.mark.skipif(shutil.which("zsh") is None, reason="no zsh")
def test_zsh_script_registers_itself_when_it_is_sourced(root):
    script = f"source <(cat '{root}/packaging/completion/_strongroom'); echo $_comps[strongroom]"
    assert run_completion("zsh", script) == {"_strongroom_complete"}


@pytest.mark.parametrize(
    ("shell", "name"),
    [("bash", "strongroom.bash"), ("zsh", "_strongroom"), ("fish", "strongroom.fish")],
)
def test_completion_command_prints_the_packaged_completion_script_for_each_shell(
    root: Path, shell: str, name: str
):
    printed = subprocess.run(
        [sys.executable, "-m", "strongroom", "completion", shell], capture_output=True, check=True
    ).stdout
    assert printed == (root / "packaging" / "completion" / name).read_bytes()


def test_wheel_contains_man_pages_completion_scripts_systemd_units_and_docs(
    root: Path, tmp_path: Path
):
    wheel = next(WheelBuilder(str(root)).build(directory=str(tmp_path), versions=["standard"]))
    with zipfile.ZipFile(wheel) as archive:
        inside = {name.partition(".data/data/")[2] or name for name in archive.namelist()}
    assert {f"share/man/man1/{page.name}" for page in (root / "packaging/man").iterdir()} <= inside
    for kind in ("bin", "systemd"):
        brought = {
            f"packaging/{kind}/{file.name}" for file in (root / "packaging" / kind).iterdir()
        }
        assert {f"share/strongroom/{name}" for name in brought} <= inside
    pages = {page.relative_to(root) for page in (root / "docs").rglob("*.md")}
    assert {f"share/doc/strongroom/{page}" for page in pages} <= inside
    assert {"strongroom/completion/strongroom.fish", "strongroom/cluster/cli/main.py"} <= inside


def test_every_command_has_a_manual_page(root: Path) -> None:
    for command in commands():
        program, noun = command.split()[:2]
        page = program if program == "strongroom-agent" else f"{program}-{noun}"
        text = (root / "packaging" / "man" / f"{page}.1").read_text()
        assert f".B {command} ".replace("-", "\\-") in text.replace("\n", " "), command


@pytest.mark.skipif(shutil.which("groff") is None, reason="no groff")
def test_man_pages_show_every_example_exactly_as_it_is_typed(root: Path) -> None:
    pages = sorted((root / "packaging" / "man").glob("*.1"))
    shown = subprocess.check_output(["groff", "-man", "-Tutf8", "-P-cbou", *pages], text=True)
    scripts = [script for examples in load_examples().values() for _, script in examples]
    typed = {line.strip() for script in scripts for line in script.splitlines()}
    assert typed - {line.strip() for line in shown.splitlines()} == set()


def test_man_page_does_not_depend_on_the_terminal(root: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("COLUMNS", "30")
    monkeypatch.setenv("FORCE_COLOR", "1")
    assert docs_man.noun_page("lab") == (root / "packaging/man/strongroom-lab.1").read_text()


@pytest.mark.skipif(shutil.which("groff") is None, reason="no groff")
def test_groff_renders_every_man_page_without_warning(root: Path) -> None:
    pages = sorted(map(str, (root / "packaging" / "man").glob("*.1")))
    for page in pages:
        done = subprocess.run(
            ["groff", "-man", "-ww", "-z", "-Tutf8", page], capture_output=True, text=True,
            check=False,
        )  # fmt: skip
        assert done.returncode == 0
        assert done.stderr == ""


def test_no_man_page_exists_for_removed_command(root: Path) -> None:
    nouns = {command.split()[1] for command in commands() if command.startswith("strongroom ")}
    expected = {"strongroom", "strongroom-agent", *(f"strongroom-{noun}" for noun in nouns)}
    assert {page.stem for page in (root / "packaging" / "man").glob("*")} == expected
