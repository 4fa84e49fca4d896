"""Lets a service open its standard streams by name, such as /dev/stdout, as in a container.

Opening such a path needs permission on the underlying file. That file belongs to the user who ran
`exec`, and its owner is never changed. Each type of file is handled differently:

- A pipe gets the missing permission bits. This is safe because a pipe has no path.
- A named FIFO is assigned to the service's group while the program runs, if that is safe. For
  stdin, see also `input_fifo`.
- A terminal is assigned to the service's group too, but only for writing.
- An output file is replaced by a pipe, which root copies to the file. An input file is left as is.
- A socket, such as systemd's journal, can never be opened by name.

Standard library only. Source: docs/design/exec.md#standard-streams.
"""

import fcntl
import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, Final

from strongroom.agent.host import linux
from strongroom.agent.programs.launch import Launch

if TYPE_CHECKING:
    from strongroom.agent.programs.output_copy import Captured

_OUTPUT: Final = (1, 2)
_STREAMS: Final = (0, *_OUTPUT)
_PIPEFS_MAGIC: Final = 0x50495045
_OWNER, _GROUP, _OTHERS = stat.S_IRWXU, stat.S_IRWXG, stat.S_IRWXO
_LENT: Final = stat.S_ISVTX
"""The mode bit that marks a FIFO or terminal whose group `exec` has temporarily changed.

It warns other `exec` processes that the current group is not the original. The sticky bit is used
because it has no other meaning for these files.
"""


def open_closed() -> None:
    """Open /dev/null on each of the file descriptors 0, 1 and 2 that is closed.

    Otherwise a new pipe or socket could become a standard stream. Call this function before opening
    anything else.
    """
    while (opened := os.open(os.devnull, os.O_RDWR)) <= max(_OUTPUT):
        os.set_inheritable(opened, True)
    os.close(opened)


def capture_output(launch: Launch) -> "Captured | None":
    """Redirect standard output and error through a copying process, if that is necessary.

    It is necessary if the service has logging enabled. It is also necessary if the output goes to a
    file that the service cannot open. Returns None if nothing was redirected. See
    `output_copy.capture`.
    """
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
    """Permit the service to reopen the standard streams that are anonymous pipes.

    The added permissions are never removed, because another service may use the same pipe. They are
    harmless: a pipe's only path is in /proc/PID/fd, which unrelated users cannot access.
    """
    for stream in _STREAMS:
        with suppress(OSError):
            if _is_anonymous_pipe(stream) and (lacking := _find_lacking_bits(stream, launch)):
                os.fchmod(stream, stat.S_IMODE(os.fstat(stream).st_mode) | lacking)


@contextmanager
def opened_by_name(launch: Launch) -> Iterator[None]:
    """Let the service open its standard streams by path (/dev/stdout) in the `with` block.

    This applies to streams that are pipes, named FIFOs or terminals.
    """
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
    """Change the group of the open file `stream` to `gid` during the `with` block.

    The file's owner is not changed, so the service cannot change the mode.

    In a pipeline, two `exec` processes can change the same terminal. The first knows the original
    group and mode, and always restores them. The second undoes its own change only if the first has
    not yet restored the original.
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
    """Return whether the service's output to `stream` must go through a copying process.

    This is so for a file or FIFO that the service cannot open, and whose group cannot safely be
    changed.
    """
    is_file = stat.S_ISREG(os.fstat(stream).st_mode) or _is_named_fifo(stream)
    return is_file and not _is_lendable(stream) and bool(_find_lacking_bits(stream, launch))


def _is_lendable(stream: int) -> bool:
    """Return whether the group of a standard stream can safely be set to the service's group.

    A terminal qualifies if it is used for output. A named FIFO qualifies unless its current group
    has special permissions. That group's members, such as the FIFO's writers, would lose them.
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
    """Return the permission bits needed to open `stream` by a path such as /dev/stdout.

    Input needs read permission, and output needs write permission. An output pipe needs both,
    because some programs open their log for reading and writing, as Go's `os.Create` does.

    The result is 0 if the stream is open in the wrong direction, such as a read-only stdout.
    """
    bits, opposite = (0o222, os.O_RDONLY) if stream in _OUTPUT else (0o444, os.O_WRONLY)
    if stream in _OUTPUT and stat.S_ISFIFO(os.fstat(stream).st_mode):
        bits = 0o666
    return 0 if fcntl.fcntl(stream, fcntl.F_GETFL) & os.O_ACCMODE == opposite else bits


def _is_anonymous_pipe(stream: int) -> bool:
    return linux.filesystem_magic(stream) == _PIPEFS_MAGIC


def _is_named_fifo(stream: int) -> bool:
    return stat.S_ISFIFO(os.fstat(stream).st_mode) and not _is_anonymous_pipe(stream)
