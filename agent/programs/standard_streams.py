"""Lets a service open its standard streams by name, such as /dev/stdout, as in a container.

The kernel then checks the rights to what is behind the stream, which is the caller's and stays so:

    pipe        gets the permission that the stream needs; no path leads to it
    named FIFO  is lent to the service's group while the program runs, or else see `input_fifo`
    terminal    is lent to that group too, only for writing
    file        a process of root copies a pipe into it; an input file stays as it is
    socket      cannot be opened by name, with or without `exec` (systemd's journal)

Standard library only. Source: docs/design/exec.md#standard-streams.
"""

import fcntl
import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, Final

from strongroom.agent import linux
from strongroom.agent.programs.launch import Launch

if TYPE_CHECKING:
    from strongroom.agent.programs.output_copy import Captured

_OUTPUT: Final = (1, 2)
_STREAMS: Final = (0, *_OUTPUT)
_PIPEFS_MAGIC: Final = 0x50495045
_OWNER, _GROUP, _OTHERS = stat.S_IRWXU, stat.S_IRWXG, stat.S_IRWXO
_LENT: Final = stat.S_ISVTX
"""The mode bit that shows another `exec` that a stream's group is changed only temporarily.

The sticky bit has no meaning of its own for FIFOs and terminals.
"""


def open_closed() -> None:
    """Open /dev/null as each closed standard stream, so that no pipe or socket gets its number.

    Call it before anything else is opened.
    """
    while (opened := os.open(os.devnull, os.O_RDWR)) <= max(_OUTPUT):
        os.set_inheritable(opened, True)
    os.close(opened)


def capture_output(launch: Launch) -> "Captured | None":
    """Put a copier before the output streams that need one. See `output_copy.capture`."""
    if launch.log_socket is not None:
        from strongroom.agent.programs.log_keeper import keep_log  # noqa: PLC0415  # on use only: `exec` starts fast

        return keep_log(launch, launch.log_socket)
    copied = [stream for stream in _OUTPUT if _needs_copy(stream, launch)]
    if not copied:
        return None
    from strongroom.agent.programs.output_copy import capture  # noqa: PLC0415  # on use only

    # One pipe for both keeps the order of what is written.
    is_one = len(copied) > 1 and os.path.sameopenfile(*copied)
    return capture(launch, [copied] if is_one else [[stream] for stream in copied])


def share_pipes(launch: Launch) -> None:
    """Let the service open the anonymous pipes among the streams.

    This is never undone, because another service may use the same pipe. Only a process that has the
    pipe, or may trace one that has it, can reach it by name.
    """
    for stream in _STREAMS:
        with suppress(OSError):
            if _is_anonymous_pipe(stream) and (lacking := _find_lacking_bits(stream, launch)):
                os.fchmod(stream, stat.S_IMODE(os.fstat(stream).st_mode) | lacking)


@contextmanager
def opened_by_name(launch: Launch) -> Iterator[None]:
    """Let the service open pipes, named FIFOs and terminals by name while the block lasts."""
    share_pipes(launch)
    with ExitStack() as loans:
        for stream in _STREAMS:
            if _is_lendable(stream) and _find_lacking_bits(stream, launch):
                loans.enter_context(_lend_to_group(stream, launch.gid))
        if _is_named_fifo(0) and _find_needed_bits(0):
            from strongroom.agent.programs.input_fifo import lent_for_reading  # noqa: PLC0415  # on use only

            loans.enter_context(lent_for_reading(launch))
        yield


@contextmanager
def _lend_to_group(stream: int, gid: int) -> Iterator[None]:
    """Give a group access to a stream while the block lasts.

    The owner stays, so the service cannot change the mode.

    Loans overlap in `exec … | exec …` on a terminal. The later one takes the stream over, but only
    the first knows the caller's group and mode. So the first always restores them, and a later one
    restores nothing once it has lost the stream.
    """
    before = os.fstat(stream)
    mode = stat.S_IMODE(before.st_mode)
    marked = _LENT | (mode if before.st_gid == gid else mode & ~_GROUP)
    with suppress(OSError):
        os.fchmod(stream, marked)
        os.fchown(stream, -1, gid)
        os.fchmod(stream, marked | _find_needed_bits(stream) & _GROUP)
    try:
        yield
    finally:
        with suppress(OSError):
            if not mode & _LENT or os.fstat(stream).st_gid == gid:
                os.fchmod(stream, marked)
                os.fchown(stream, -1, before.st_gid)
                os.fchmod(stream, mode)


def _needs_copy(stream: int, launch: Launch) -> bool:
    """Return whether the service may not open an output stream, and cannot borrow it."""
    is_file = stat.S_ISREG(os.fstat(stream).st_mode) or _is_named_fifo(stream)
    return is_file and not _is_lendable(stream) and bool(_find_lacking_bits(stream, launch))


def _is_lendable(stream: int) -> bool:
    """Return whether a stream's group can safely be changed to the service's.

    That holds for a terminal used for output, and for a FIFO whose present group would lose
    nothing.

    A FIFO's group may be one of its writers, or another service.
    """
    if not _is_named_fifo(stream):
        return stream in _OUTPUT and os.isatty(stream)
    mode = os.fstat(stream).st_mode
    group, others = (mode & _GROUP) >> 3, mode & _OTHERS
    return not group & ~others


def _find_lacking_bits(stream: int, launch: Launch) -> int:
    """Return the permission bits that the service lacks to open a stream by name, or 0."""
    found = os.fstat(stream)
    if found.st_uid == launch.uid:
        applying = _OWNER
    else:
        applying = _GROUP if found.st_gid in {launch.gid, *launch.groups} else _OTHERS
    return _find_needed_bits(stream) & applying & ~found.st_mode


def _find_needed_bits(stream: int) -> int:
    """Return the permission bits needed to reopen a stream; 0 if it has the wrong direction.

    An output pipe needs both, because programs open it as they would a log file: Go's `os.Create`
    asks for reading and writing.
    """
    bits, opposite = (0o222, os.O_RDONLY) if stream in _OUTPUT else (0o444, os.O_WRONLY)
    if stream in _OUTPUT and stat.S_ISFIFO(os.fstat(stream).st_mode):
        bits = 0o666
    return 0 if fcntl.fcntl(stream, fcntl.F_GETFL) & os.O_ACCMODE == opposite else bits


def _is_anonymous_pipe(stream: int) -> bool:
    return linux.filesystem_magic(stream) == _PIPEFS_MAGIC


def _is_named_fifo(stream: int) -> bool:
    return stat.S_ISFIFO(os.fstat(stream).st_mode) and not _is_anonymous_pipe(stream)
