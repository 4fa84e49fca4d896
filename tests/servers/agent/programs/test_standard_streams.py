"""A program under `exec` can open /dev/stdout, whether that is a file, a pipe or a terminal."""

import asyncio
import os
import pty
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.harness.components.node import EXEC_TIMEOUT_S, Node, running_node, wait_until_closed

pytestmark = pytest.mark.needs_root

SHELL = ("sh", "-c")
BY_NAME = "for i in 1 2 3; do echo out $i >/dev/stdout; echo err $i >/dev/stderr; done; exit 7"
WRITTEN = "".join(f"out {i}\nerr {i}\n" for i in (1, 2, 3))


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with running_node(tmp_path) as running:
        yield running


async def run(
    node: Node, script: str, out: int, err: int, *, closed: str = "", shell: tuple[str, ...] = SHELL
) -> int:
    """Run a script as the service `red`, and return its exit code.

    `out` and `err` are the file descriptors for its output. `closed` holds shell redirections that
    close standard streams beforehand, such as `<&-`.
    """
    flags = ["--run-dir", str(node.run_directory), "--service", "red", "--timeout", "5s"]
    process = await asyncio.create_subprocess_exec(
        "sh", "-c", f'exec "$@" {closed}', "sh",
        sys.executable, "-m", "strongroom.agent.cli.main", "exec", *flags, "--", *shell, script,
        stdin=asyncio.subprocess.DEVNULL, stdout=out, stderr=err, cwd="/",
    )  # fmt: skip
    async with asyncio.timeout(EXEC_TIMEOUT_S):
        return await process.wait()


async def test_redirecting_output_to_a_root_owned_file_works_without_changing_its_owner_or_mode(
    node: Node, tmp_path: Path
) -> None:
    log = tmp_path / "log"
    log.write_text("before\n")
    log.chmod(0o600)
    with log.open("ab") as file:
        assert await run(node, BY_NAME, file.fileno(), file.fileno()) == 7
        file.write(b"after\n")
    assert log.read_text() == f"before\n{WRITTEN}after\n"
    found = log.stat()
    assert found.st_uid == 0
    assert found.st_gid == 0
    assert found.st_mode & 0o7777 == 0o600


async def test_separate_stdout_and_stderr_files_are_complete_at_exit(node: Node, tmp_path: Path):
    with (tmp_path / "out").open("wb") as out, (tmp_path / "err").open("wb") as err:
        assert await run(node, BY_NAME, out.fileno(), err.fileno()) == 7
    assert (tmp_path / "out").read_text() == "out 1\nout 2\nout 3\n"
    assert (tmp_path / "err").read_text() == "err 1\nerr 2\nerr 3\n"


async def test_service_gets_write_access_to_terminal_only_while_it_runs(node: Node) -> None:
    """A program needs write permission on its terminal to open /dev/stdout. `exec` must grant it
    even on a terminal with mode 0600 (`mesg n`), and must not grant read permission with it.
    """
    reading, terminal = pty.openpty()
    try:
        os.fchmod(terminal, 0o600)
        before = os.fstat(terminal)
        script = f"test -t 1 && ! test -r {os.ttyname(terminal)} && {BY_NAME}"
        assert await run(node, script, terminal, terminal) == 7
        found = os.fstat(terminal)
        assert found.st_uid == before.st_uid
        assert found.st_gid == before.st_gid
        assert found.st_mode == before.st_mode
        assert os.read(reading, 4096).replace(b"\r", b"").decode() == WRITTEN
    finally:
        os.close(reading)
        os.close(terminal)


@pytest.mark.parametrize("ending", [("red", "blue"), ("blue", "red")], ids="-".join)
async def test_terminal_permissions_are_restored_after_two_overlapping_execs(
    node: Node, ending: tuple[str, str]
) -> None:
    """`exec` changes a terminal's permissions while it runs, and two `exec` commands in a pipeline
    share one terminal. The second must not mistake the first one's changes for the original
    permissions, and restore those.
    """
    reading, terminal = pty.openpty()
    try:
        before = os.fstat(terminal)
        running = {}
        for service in ("red", "blue"):
            running[service] = process = await asyncio.create_subprocess_exec(
                *node.build_exec_prefix(service), *SHELL, "true >/dev/stderr; echo $?; cat",
                stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE, stderr=terminal,
                cwd="/",
            )  # fmt: skip
            assert await process.stdout.readline() == b"0\n"
        for service in ending:
            running[service].stdin.close()
            assert await wait_until_closed(running[service]) == 0
        found = os.fstat(terminal)
        assert found.st_gid == before.st_gid
        assert found.st_mode == before.st_mode
    finally:
        os.close(reading)
        os.close(terminal)


@pytest.mark.parametrize("logged", [False, True])
@pytest.mark.parametrize(
    ("closed", "written"),
    [("<&-", WRITTEN), (">&-", "err 1\nerr 2\nerr 3\n"), ("<&- >&- 2>&-", "")],
    ids=["stdin", "stdout", "all"],
)
async def test_program_runs_when_standard_streams_are_closed(
    node: Node, tmp_path: Path, closed: str, written: str, *, logged: bool
) -> None:
    """If descriptor 0, 1 or 2 is closed, a pipe that `exec` opens could get that number. Setting up
    the program's standard streams would then overwrite the pipe.
    """
    node.logged = {"red"} if logged else set()
    with (tmp_path / "log").open("wb") as file:
        assert await run(node, BY_NAME, file.fileno(), file.fileno(), closed=closed) == 7
    found = (tmp_path / "log").read_text()
    # A log has a pipe for each stream, and so no order between them.
    assert sorted(found.splitlines()) == sorted(written.splitlines())
    assert logged or found == written


async def test_exec_of_a_nonexistent_program_exits_with_127_even_if_stderr_is_closed(node: Node):
    nowhere = asyncio.subprocess.DEVNULL
    assert await run(node, "/no/such", nowhere, nowhere, closed="2>&-", shell=()) == 127


WITH_ALL_BITS = """
import sys
from strongroom.agent.cli.main import main
from strongroom.agent.programs import standard_streams
standard_streams._find_needed_bits = lambda stream: 0o666
sys.exit(main())
"""


async def read_after_service(words: list[str]) -> bytes:
    """Run a program that tries to write "forged" into the pipe that is its own standard input.

    `words` is the `strongroom-agent exec` command line that starts it. Return the contents of the
    pipe afterwards.
    """
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as pipe:
        os.write(writing, b"own\n")
        os.close(writing)
        process = await asyncio.create_subprocess_exec(
            *words, *SHELL, "echo forged >/dev/stdin; exit 7", stdin=pipe, cwd="/"
        )
        assert await process.wait() == 7
        return pipe.read()


@pytest.mark.threat("T-205")
@pytest.mark.control("T-205", without="agent/programs/standard_streams.py::_find_needed_bits")
async def test_service_cannot_write_into_the_stdin_pipe_that_it_shares_with_its_caller(node: Node):
    """Under `cat script | sudo sh`, writing into stdin would inject commands into root's shell."""
    words = node.build_exec_prefix("red")
    assert await read_after_service(words) == b"own\n"
    unguarded = [sys.executable, "-c", WITH_ALL_BITS, *words[words.index("exec") :]]
    assert await read_after_service(unguarded) == b"own\nforged\n"
