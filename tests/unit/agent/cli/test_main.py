"""Tests the output and exit codes of `strongroom-agent`, also as a zipapp without dependencies."""

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from fnmatch import fnmatch
from pathlib import Path
from zipfile import ZipFile

import pytest

from strongroom.agent.cli import zipapp
from strongroom.agent.cli.main import main
from strongroom.agent.cli.verbs import VERBS
from strongroom.agent.workload.socket import ControlServer
from tests.harness.clusters.command_line import CommandResult
from tests.harness.components.node import (
    PYTHON,
    Node,
    running_node,
    start_agent_command,
    wait_for_exit,
)
from tests.harness.host.mounts import (
    MEMORY_ONLY,
    mount_filesystem,
    reachable_directory,
    unmount_afterwards,
)


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with running_node(tmp_path) as running:
        yield running


@pytest.fixture
def archive() -> Iterator[Path]:
    """Build the `strongroom-agent` zipapp in a directory that every user can read."""
    with reachable_directory() as directory:
        target = directory / "strongroom-agent"
        zipapp.build(target)
        yield target


CLOSES = "import os, sys; r, w = os.pipe(); os.close(r); os.dup2(w, 1); "
CLOSES += "os.execv(sys.argv[1], sys.argv[1:])"
"""Runs a command whose output goes to a pipe that nobody reads."""


async def run(*arguments: str) -> CommandResult:
    return await wait_for_exit(await start_agent_command(*arguments))


async def test_get_and_ls_commands_work_when_run_as_a_service(node: Node, archive: Path) -> None:
    """A service needs only the `strongroom-agent` zipapp and the system's Python to run `get` and
    `ls`.
    """
    done = await node.run_exec("red", PYTHON, "-I", str(archive), "get", "db")
    assert done.code == 0
    assert done.stdout == "red-value"
    assert done.stderr == ""
    done = await node.run_exec("red", PYTHON, "-I", str(archive), "get", "-n", "db")
    assert done.stdout == "red-value\n"
    done = await node.run_exec("red", PYTHON, "-I", str(archive), "ls")
    assert done.stdout == "NAME  TARGET\ndb    db\n"
    done = await node.run_exec("red", PYTHON, "-I", str(archive), "ls", "-q")
    assert done.stdout == "db\n"
    done = await node.run_exec("red", PYTHON, "-I", str(archive), "ls", "--format", "json")
    assert json.loads(done.stdout) == [{"name": "db", "target": "db"}]
    done = await node.run_exec("red", PYTHON, "-I", str(archive), "--format", "json", "ls")
    assert json.loads(done.stdout) == [{"name": "db", "target": "db"}]


async def test_zipapp_runs_from_bytecode_and_falls_back_to_source(node: Node, archive: Path):
    # The tests' own Python may be of another version than the one that the archive names.
    build = (PYTHON, "-B", "-m", zipapp.__name__, archive)
    await asyncio.to_thread(subprocess.run, build, cwd=Path(__file__).parents[4], check=True)
    archive.chmod(0o755)
    done = await node.run_exec("red", str(archive), "get", "db")
    assert done.code == 0
    assert done.stdout == "red-value"
    assert done.stderr == ""
    with ZipFile(archive) as files:
        names = [name for name in files.namelist() if not name.endswith("/")]
        contents = {name: files.read(name) for name in names}
    sources = {name for name in contents if name.endswith(".py")}
    assert {f"{name}c" for name in sources} == contents.keys() - sources
    for spoilt, expected in (("main.pyc", "red-value"), ("main.py", "red-value"), ("main.py*", "")):
        with ZipFile(archive, "w") as files:
            for name, content in contents.items():
                files.writestr(name, content[::-1] if fnmatch(name, f"*/{spoilt}") else content)
        done = await node.run_exec("red", PYTHON, "-IS", str(archive), "get", "db")
        assert done.stdout == expected, (spoilt, done)


def test_zipapp_shebang_uses_given_python_path(tmp_path: Path) -> None:
    """The default shebang, /usr/bin/python3, does not suit the python:3.x container images, which
    install Python in /usr/local/bin. The path must therefore be configurable.
    """
    custom, plain = tmp_path / "told", tmp_path / "plain"
    build = [sys.executable, "-m", "strongroom.agent.cli.zipapp"]
    subprocess.run([*build, str(custom), "/usr/local/bin/python3"], check=True, timeout=60)
    subprocess.run([*build, str(plain)], check=True, timeout=60)
    assert custom.read_bytes().startswith(b"#!/usr/local/bin/python3 -IS\n")
    assert plain.read_bytes().startswith(b"#!/usr/bin/python3 -IS\n")


async def test_get_command_exits_3_for_a_secret_that_the_service_does_not_have(
    node: Node, archive: Path
):
    """The error message does not say whether the secret is missing or forbidden, so a service
    cannot discover other services' secrets. Nothing is written to standard output.
    """
    done = await node.run_exec("red", PYTHON, "-I", str(archive), "get", "other")
    assert done.code == 3
    assert done.stdout == ""
    assert done.stderr.startswith("strongroom-agent: not permitted, or there is no such object")
    assert "`strongroom service update SERVICE --secret-add NAME`" in done.stderr


async def test_get_command_exits_3_on_the_socket_of_another_service(node: Node) -> None:
    """The test runs `get` as root. File permissions do not keep root from connecting to a service's
    socket, but the agent refuses any caller that does not have that service's uid.
    """
    socket = str(node.workload.socket_path("red"))
    done = await run("get", "db", "--socket", socket)
    assert done.code == 3
    assert done.stdout == ""


@pytest.mark.parametrize(
    ("redirected", "code", "message"),
    [
        (">/dev/full", 1, "standard output: No space left on device"),
        (">&-", 1, "standard output is closed"),
        (">/dev/full 2>/dev/full", 1, ""),
        (">&- 2>&-", 1, ""),
        ("2>/dev/full", 0, ""),
    ],
)
@pytest.mark.parametrize("newline", ["", "-n"], ids=["short", "long"])
async def test_get_with_unwritable_stdout_exits_1_with_one_line_error(
    node: Node, archive: Path, redirected: str, code: int, message: str, newline: str
) -> None:
    """If `strongroom-agent get` cannot write a secret to standard output, its error message must
    contain neither a traceback nor the secret's value.
    """
    done = await run_in_shell(node, archive, f"get {newline} db {redirected}")
    assert done.code == code, done
    assert done.stderr.count("\n") == (1 if message else 0), done
    assert message in done.stderr
    assert "red-value" not in done.stderr


PRINTS = ("ls", "ls -q", "ls --format json", "doctor", "doctor --format json", "--help")


@pytest.mark.parametrize(
    ("redirected", "message"),
    [
        (">/dev/full", "strongroom-agent: standard output: No space left on device\n"),
        (">&-", "strongroom-agent: standard output is closed\n"),
        (">/dev/full 2>/dev/full", ""),
        (">&- 2>&-", ""),
    ],
)
async def test_ls_doctor_and_help_with_unwritable_stdout_exit_1_without_traceback(
    node: Node, archive: Path, redirected: str, message: str
) -> None:
    for words in PRINTS:
        done = await run_in_shell(node, archive, f"{words} {redirected}")
        assert done.code == 1, words
        assert done.stdout == "", words
        assert done.stderr.endswith(message) is True, words
        assert ".py" not in done.stderr, "an unexpected error names source files"
        # Where there is no output, the help itself is on standard error.
        assert done.stderr == message or words == "--help", words


async def test_commands_exit_1_silently_on_broken_pipe(node: Node, archive: Path) -> None:
    for words in (*PRINTS, "get db"):
        command = [PYTHON, "-I", "-c", CLOSES, PYTHON, "-IS", str(archive), *words.split()]
        done = await node.run_exec("red", *command)
        assert done.code == 1, words
        assert done.stdout == "", words
        assert done.stderr == "", words


@pytest.mark.parametrize("redirected", ["2>/dev/full", "2>&-"])
@pytest.mark.parametrize("words", ["get other", "get -n other"])
async def test_refused_get_exits_3_when_stderr_is_unwritable(
    node: Node, archive: Path, words: str, redirected: str
) -> None:
    done = await run_in_shell(node, archive, f"{words} {redirected}")
    assert done.code == 3
    assert done.stdout == ""
    assert done.stderr == ""


async def run_in_shell(node: Node, archive: Path, words: str) -> CommandResult:
    """Run the `strongroom-agent` zipapp `archive` from a shell, as the test service named `red`.
    `words` is the rest of the command line, and may include redirections.
    """
    return await node.run_exec("red", "/bin/sh", "-c", f"exec {PYTHON} -IS {archive} {words}")


async def test_get_without_socket_exits_1_and_advises_exec(tmp_path: Path) -> None:
    done = await run("get", "db", "--socket", str(tmp_path / "none.sock"))
    assert done.code == 1
    assert "put `strongroom-agent exec --service NAME --` before" in done.stderr


def test_zipapp_runs_diagnostics_but_asks_for_the_full_package_to_start_an_agent(
    archive, tmp_path, monkeypatch
):
    monkeypatch.setenv("STRONGROOM_DEV", str(tmp_path))  # not this machine's agent
    command = [PYTHON, "-I", str(archive)]
    doctor = subprocess.run([*command, "doctor"], capture_output=True, text=True, check=False)
    assert doctor.returncode in (0, 1)
    assert all(
        line.split()[0] in ("secure", "weak", "insecure") for line in doctor.stdout.splitlines()
    )
    assert len(doctor.stdout.splitlines()) == 10
    agent = subprocess.run([*command, "run"], capture_output=True, text=True, check=False)
    assert agent.returncode == 1
    assert "install the package" in agent.stderr


async def test_doctor_rates_tmpfs_volume_secure_and_disk_directory_insecure(tmp_path: Path) -> None:
    with unmount_afterwards(tmp_path / "volumes") as root:
        good = mount_filesystem(root / "red", "tmpfs", f"{MEMORY_ONLY},mode=2750")
        done = await run("doctor", "--format", "json", "--volume", str(good))
        findings = {row["name"]: row["strength"] for row in json.loads(done.stdout)}
        assert done.code == 0
        assert findings[f"{good} swap"] == "secure"
        done = await run("doctor", "--volume", str(tmp_path))
        assert done.code == 1
        assert "insecure" in done.stdout


async def test_doctor_command_says_why_the_agent_is_not_connected_to_a_manager(
    tmp_path, monkeypatch
):
    monkeypatch.setenv("STRONGROOM_DEV", str(tmp_path))
    status = {"synced": False, "last_error": "m1:7443: connection refused"}
    control = ControlServer(tmp_path / "run/strongroom-agent", lambda _: None, lambda: status)
    await control.start()
    try:
        without = await run("doctor")
        status["synced"] = True
        in_session = await run("doctor")
    finally:
        await control.close()
    assert "no session with a manager; m1:7443: connection refused" in without.stdout
    assert in_session.stdout.split()[-3:] == ["secure", "session", "open"]
    assert without.code == in_session.code


async def test_doctor_command_reports_a_full_disk(tmp_path, monkeypatch):
    async def find_disk():
        done = await run("doctor", "--format", "json")
        (row,) = (row for row in json.loads(done.stdout) if row["name"] == "disk space")
        return row["strength"], row["detail"]

    monkeypatch.setenv("STRONGROOM_DEV", str(tmp_path))
    with unmount_afterwards(tmp_path / "var"):
        data = mount_filesystem(tmp_path / "var/lib/strongroom-agent", "tmpfs", "size=2m")
        assert await find_disk() == ("secure", f"2 MiB are free in {data}")
        (data / "filler").write_bytes(bytes(2 << 20))
        assert await find_disk() == ("weak", f"the disk of {data} is full; free space on it")
    status = {"synced": True, "write_failure": "the quota is used up"}
    control = ControlServer(tmp_path / "run/strongroom-agent", lambda _: None, lambda: status)
    await control.start()
    try:
        assert await find_disk() == ("weak", status["write_failure"])
    finally:
        await control.close()


def test_usage_errors_exit_2(capsys: pytest.CaptureFixture[str]) -> None:
    for words in (
        [],
        ["nonsense"],
        ["list"],
        ["get"],
        ["exec", "--service", "red", "--timeout", "x", "t"],
    ):
        with pytest.raises(SystemExit) as ended:
            main(words)
        assert ended.value.code == 2
    stderr = capsys.readouterr().err
    assert "usage:" in stderr
    assert "unknown command; did you mean `ls`?" in stderr


def test_help_lists_every_command(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["--help"])
    assert ended.value.code == 0
    listed = capsys.readouterr().out
    assert all(f"    {verb} " in listed for verb in VERBS)


async def test_exec_env_flag_sets_or_passes_variables_and_warns_of_unset_ones(node: Node) -> None:
    done = await run(
        *("exec", "--run-dir", str(node.run_directory), "--service", "red"),
        *("--env", "GREETING=a=b", "--env", "PYTEST_VERSION", "--env", "NOT,SET"),
        *("--", "/usr/bin/env"),
    )
    assert done.code == 0
    assert "GREETING=a=b\n" in done.stdout
    assert "PYTEST_VERSION=" in done.stdout
    assert "NOT,SET is not set" in done.stderr
