"""Runs external programs for a manager: hooks, database clients, unlock and backup commands.

Secret values are passed on standard input. No shell is used, the environment contains only PATH,
and the manager's file descriptors are not inherited. A timeout kills the program's whole process
group. The program is also killed if the manager exits.

A hook's output is discarded, because it could contain a secret value. The output of the other
programs is captured.

This is not a sandbox. Every program runs as the manager's user, and so could add an admin through
the admin socket.
"""

import asyncio
import os
import shutil
import signal
import stat
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.hook import launch
from strongroom.cluster.host.system_calls import memory_file_with
from strongroom.cluster.protocol.errors import HookFailed, InvariantViolation
from strongroom.cluster.protocol.secret_bytes import SecretBytes

_END_S: Final = 5.0
_HOOK: Final = "the hook"
_PACKAGES: Final = {"psql": "postgresql-client", "mariadb": "mariadb-client"}
"""Debian's package for each database client."""
OUTPUT_BYTES: Final = 2_000
"""The maximum amount of a program's output that `run_on_file` saves. It saves the end."""


async def run_program(path: Path, message: bytes, timeout_s: float) -> None:
    """Run a hook with a message on its standard input. Raises HookFailed unless it exits with 0."""
    status, _nothing = await _run([str(path)], message, timeout_s, asyncio.subprocess.DEVNULL)
    _check_exit_status(status)


async def run_client(
    program: str,
    arguments: Sequence[str],
    message: bytes,
    timeout_s: float,
    files: Mapping[str, bytes],
) -> tuple[int, str]:
    """Run a database client such as `psql`, and return its exit status and output.

    `message` is the client's standard input. Each entry of `files` becomes a file in memory. To
    pass the path of `files["ca"]` to the client, write `{ca}` in `arguments`.

    Raises HookFailed if the client cannot start, is killed or times out.
    """
    path = shutil.which(program, path=launch.PATH)
    if path is None:
        raise HookFailed(
            f"this manager has no program {program}; install the package {_PACKAGES[program]}"
        )
    with ExitStack() as stack:
        descriptors = []
        for name, content in files.items():
            descriptor = stack.enter_context(memory_file_with(name, content))
            descriptors.append(descriptor)
            arguments = [part.replace(f"{{{name}}}", f"/dev/fd/{descriptor}") for part in arguments]
        argv = [path, *arguments]
        status, output = await _run(argv, message, timeout_s, asyncio.subprocess.PIPE, descriptors)
    if status is None or status < 0 or status == launch.NOT_STARTED:
        _check_exit_status(status)
    return status or 0, output.decode(errors="replace")


async def read_output(argv: Sequence[str], limit: int, timeout_s: float, what: str) -> SecretBytes:
    """Run a program and return its standard output.

    Raises HookFailed if the program fails, times out or prints more than `limit` bytes. `what`
    names the program in error messages.
    """
    process = await _start(argv, asyncio.subprocess.PIPE, what, errors=asyncio.subprocess.DEVNULL)
    if process.stdin is None or process.stdout is None:
        raise InvariantViolation("a program was started without pipes")
    content = b""
    try:
        process.stdin.close()
        async with asyncio.timeout(timeout_s):
            while part := await process.stdout.read(limit + 1 - len(content)):
                content += part
            if len(content) <= limit:
                await process.wait()
    except TimeoutError:
        raise HookFailed(f"{what} did not end within {timeout_s:g} s; it was killed") from None
    finally:
        await _kill_group(process)
    if len(content) > limit:
        raise HookFailed(f"{what} printed more than {limit} bytes; it may print the key alone")
    _check_exit_status(process.returncode, what)
    return SecretBytes(content)


async def run_on_file(
    argv: Sequence[str], path: Path, output: bytearray, timeout_s: float, what: str
) -> None:
    """Run a program with the file at `path` as its standard input.

    The last `OUTPUT_BYTES` bytes that the program prints are stored in `output`. Raises HookFailed
    if the program fails or times out. `what` names the program in error messages.
    """
    with path.open("rb") as file:
        process = await _start(argv, asyncio.subprocess.PIPE, what, stdin=file.fileno())
    try:
        async with asyncio.timeout(timeout_s):
            while process.stdout is not None and (part := await process.stdout.read(OUTPUT_BYTES)):
                output += part
                del output[:-OUTPUT_BYTES]
            await process.wait()
    except TimeoutError:
        raise HookFailed(f"{what} did not end within {timeout_s:g} s; it was killed") from None
    finally:
        await _kill_group(process)
    _check_exit_status(process.returncode, what)


async def _run(
    argv: Sequence[str], message: bytes, timeout_s: float, output: int, files: Sequence[int] = ()
) -> tuple[int | None, bytes]:
    process = await _start(argv, output, _HOOK, files)
    try:
        async with asyncio.timeout(timeout_s):
            written = await _exchange(process, message)
    except TimeoutError:
        raise HookFailed(f"the hook did not end within {timeout_s:g} s; it was killed") from None
    finally:
        await _kill_group(process)
    return process.returncode, written


async def _exchange(process: asyncio.subprocess.Process, message: bytes) -> bytes:
    """Write `message` to a process's stdin, wait for the process, and return its output.

    The process may already have exited, for example after a refused database login.
    `Process.communicate` is not used, because under uvloop it raises RuntimeError in that case.
    """
    if process.stdin is not None and not process.stdin.is_closing():
        process.stdin.write(message)
        process.stdin.close()  # after the buffered input is written
    written = b"" if process.stdout is None else await process.stdout.read()
    await process.wait()
    return written


async def _start(
    argv: Sequence[str],
    output: int,
    what: str,
    files: Sequence[int] = (),
    errors: int = asyncio.subprocess.STDOUT,
    stdin: int = asyncio.subprocess.PIPE,
) -> asyncio.subprocess.Process:
    try:
        return await asyncio.create_subprocess_exec(
            sys.executable, "-I", "-S", launch.__file__, str(os.getpid()), *argv,
            stdin=stdin,
            stdout=output,
            stderr=errors,
            env={},
            cwd="/",
            start_new_session=True,
            pass_fds=files,
        )  # fmt: skip
    except OSError as error:
        raise HookFailed(f"{what} could not be started: {error.strerror}") from None


async def _kill_group(process: asyncio.subprocess.Process) -> None:
    """Kill the hook's process group."""
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)
    with suppress(TimeoutError):
        async with asyncio.timeout(_END_S):
            # The pipe is closed only once it is read to its end.
            while process.stdout is not None and await process.stdout.read(OUTPUT_BYTES):
                pass
            await process.wait()


def _check_exit_status(status: int | None, what: str = _HOOK) -> None:
    match status:
        case 0:
            return
        case launch.NOT_STARTED:
            raise HookFailed(
                f"{what} could not be started; look at its first line, its interpreter, and "
                "whether its file system is mounted noexec"
            )
        case None:
            raise HookFailed(f"{what} cannot be killed; look at it on the manager")
        case _ if status < 0:
            raise HookFailed(f"{what} was ended by signal {-status}")
        case _:
            raise HookFailed(f"{what} ended with exit status {status}")


# Programs and descriptions belong to root or the manager's user, and only they can write them.

_WRITABLE_BY_OTHERS: Final = stat.S_IWGRP | stat.S_IWOTH


def check_directory(directory: Path, what: str) -> None:
    """Raise HookFailed if an untrusted user could replace `directory` or the files in it.

    Only root and the current user are trusted. The path must not contain a symbolic link. `what`
    names the directory in error messages.
    """
    for part in (directory, *directory.parents):
        try:
            found = part.lstat()
        except OSError as error:
            raise HookFailed(f"{what} cannot be read: {error.strerror}") from None
        if not stat.S_ISDIR(found.st_mode):
            raise HookFailed(f"{what}, or one above it, is a symbolic link or not a directory")
        if part != directory and found.st_mode & stat.S_ISVTX:
            # Sticky, like /tmp: other users can add files, but cannot rename ours.
            check_owner(found, f"a directory above {what}")
            continue
        check_mode(found, f"{what}, or one above it,")


def check_owned(path: Path, what: str) -> os.stat_result:
    """Check that only root and the current user can write `path`, and return its `lstat`.

    Raises HookFailed if the check fails or `path` is not a regular file. A symbolic link is refused
    because its target would go unchecked.
    """
    try:
        found = path.lstat()
    except OSError as error:
        raise HookFailed(f"{what} cannot be read: {error.strerror}") from None
    if not stat.S_ISREG(found.st_mode):
        raise HookFailed(f"{what} is not a regular file; links are not followed")
    check_mode(found, what)
    return found


def check_mode(found: os.stat_result, what: str) -> None:
    """Raise HookFailed if anybody but root and the current user can write to a file.

    `found` is the file's `stat` result, and `what` describes the file in the error message.
    """
    check_owner(found, what)
    if found.st_mode & _WRITABLE_BY_OTHERS:
        raise HookFailed(f"{what} is writable by others; run `chmod go-w` on it")


def check_owner(found: os.stat_result, what: str) -> None:
    """Raise HookFailed unless a file is owned by root or by the current user.

    `found` is the file's `stat` result, and `what` describes the file in the error message.
    """
    if found.st_uid not in {0, os.geteuid()}:
        raise HookFailed(f"{what} belongs neither to root nor to the manager's user")
