"""Linux system calls that Python does not wrap: mounts, namespaces, prctl, capabilities.

The agent needs them to give each service a tmpfs, and to run programs in isolation. The functions
here are thin wrappers, through ctypes, that raise OSError on failure. They contain no policy about
what to mount or restrict. Standard library only.

Most mounts use the new mount API of Linux 5.2 instead of mount(2), because that API works on file
descriptors. `new_tmpfs` and `clone_mount` return a *detached* mount, which has no path, so that it
can be filled and restricted before any other process sees it. `attach_mount` then gives it a path.

Sources: mount_setattr(2), fsopen(2), open_tree(2), move_mount(2), prctl(2), proc_pid_mountinfo(5).
"""

import ctypes
import errno
import os
import re
import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    import socket

TMPFS_MAGIC = 0x01021994

MOUNT_ATTR_RDONLY = 0x01
MOUNT_ATTR_NOSUID = 0x02
MOUNT_ATTR_NODEV = 0x04
MOUNT_ATTR_NOEXEC = 0x08
ATTR_CLOSED = MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV | MOUNT_ATTR_NOEXEC
"""The attributes of a mount that holds only data: no setuid, no devices, no execution."""

MS_BIND = 0x1000
MS_REC = 0x4000
MS_PRIVATE = 1 << 18
MNT_DETACH = 2

CLONE_NEWNS = 0x00020000
CLONE_NEWIPC = 0x08000000
CLONE_NEWPID = 0x20000000

PR_SET_PDEATHSIG = 1
PR_SET_DUMPABLE = 4
PR_SET_NAME = 15
PR_SET_SECCOMP = 22
PR_CAPBSET_DROP = 24
PR_SET_CHILD_SUBREAPER = 36
PR_SET_NO_NEW_PRIVS = 38
PR_CAP_AMBIENT = 47
PR_CAP_AMBIENT_CLEAR_ALL = 4

CAP_SYS_ADMIN = 21

# The same numbers on every architecture: the unified table since Linux 5.1.
_OPEN_TREE, _MOVE_MOUNT, _FSOPEN, _FSCONFIG, _FSMOUNT, _MOUNT_SETATTR = 428, 429, 430, 431, 432, 442
_FSPICK = 433
_AT_EMPTY_PATH = 0x1000
_OPEN_TREE_CLONE = 1
_OPEN_TREE_CLOEXEC = os.O_CLOEXEC
_MOVE_MOUNT_BOTH_EMPTY = 0x04 | 0x40
_FSOPEN_CLOEXEC = 1
_FSCONFIG_SET_FLAG, _FSCONFIG_SET_STRING, _FSCONFIG_CMD_CREATE = 0, 1, 6
_FSCONFIG_CMD_RECONFIGURE = 7
_FSPICK_CLOEXEC, _FSPICK_EMPTY_PATH = 1, 8
_FSMOUNT_CLOEXEC = 1
_TIME_ERROR = 5
_SO_PEERPIDFD = 77
_LANDLOCK_CREATE_RULESET, _LANDLOCK_ADD_RULE, _LANDLOCK_RESTRICT_SELF = 444, 445, 446
_LANDLOCK_RULE_PATH_BENEATH = 1
_LANDLOCK_REFER = 1 << 13
_CAPABILITY_VERSION_3 = 0x20080522
_SIGNAL_INFO = "=I4xiI112x"

_libc = ctypes.CDLL(None, use_errno=True)
_libc.syscall.restype = ctypes.c_long


class _MountAttr(ctypes.Structure):
    _fields_ = (
        ("attr_set", ctypes.c_uint64),
        ("attr_clr", ctypes.c_uint64),
        ("propagation", ctypes.c_uint64),
        ("userns_fd", ctypes.c_uint64),
    )


@contextmanager
def closing(descriptor: int) -> Iterator[int]:
    """Close a descriptor at the end of a `with` block."""
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def opened(
    path: str | Path, flags: int, mode: int = 0o600, *, dir_fd: int | None = None
) -> AbstractContextManager[int]:
    """Open `path`, and return a context manager that yields and closes the file descriptor."""
    return closing(os.open(path, flags, mode, dir_fd=dir_fd))


def _checked(result: int, what: str) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{what}: {os.strerror(number)}")
    return result


def _syscall(what: str, number: int, *arguments: int | bytes | None) -> int:
    # syscall(2) reads each argument as a long, but ctypes passes a plain integer as an int.
    wide = [ctypes.c_long(value) if isinstance(value, int) else value for value in arguments]
    return _checked(int(_libc.syscall(ctypes.c_long(number), *wide)), what)


def new_tmpfs(source: str, options: Mapping[str, str | None], attributes: int) -> int:
    """Create a tmpfs that has no mount point yet, and return its O_PATH file descriptor.

    - `source` is the name that the mount table shows instead of a device.
    - `options` are tmpfs mount options. Use None for an option that takes no value.
    - `attributes` is a mask of MOUNT_ATTR_* flags.

    An invalid option raises OSError with the kernel's message, such as "tmpfs: Unknown parameter
    'noswap'".
    """
    with closing(_syscall("fsopen", _FSOPEN, b"tmpfs", _FSOPEN_CLOEXEC)) as context:
        for key, value in {"source": source, **options}.items():
            command = _FSCONFIG_SET_FLAG if value is None else _FSCONFIG_SET_STRING
            text = None if value is None else value.encode()
            _fsconfig(context, command, key.encode(), text)
        _fsconfig(context, _FSCONFIG_CMD_CREATE, None, None)
        return _syscall("fsmount", _FSMOUNT, context, _FSMOUNT_CLOEXEC, attributes)


def reconfigure(mount_fd: int, options: Mapping[str, str]) -> None:
    """Change `options` of the file system whose root is `mount_fd`, as a remount does.

    Options that are not given keep their values. Raises OSError.
    """
    context = _syscall("fspick", _FSPICK, mount_fd, b"", _FSPICK_CLOEXEC | _FSPICK_EMPTY_PATH)
    with closing(context):
        for key, value in options.items():
            _fsconfig(context, _FSCONFIG_SET_STRING, key.encode(), value.encode())
        _fsconfig(context, _FSCONFIG_CMD_RECONFIGURE, None, None)


def _fsconfig(context: int, command: int, key: bytes | None, value: bytes | None) -> None:
    try:
        _syscall("fsconfig", _FSCONFIG, context, command, key, value, 0)
    except OSError as error:
        reason = ""
        with suppress(OSError):
            # The kernel leaves its explanation in the context's descriptor; "e " marks an error.
            text = os.read(context, 4096).decode(errors="replace")
            reason = text.strip().removeprefix("e ")
        raise OSError(error.errno, reason or error.strerror) from None


def clone_mount(fd: int) -> int:
    """Create a bind mount of `fd` that has no mount point yet, and return its file descriptor.

    The new mount's flags, such as read-only, can be changed without affecting the original mount.
    """
    flags = _OPEN_TREE_CLONE | _OPEN_TREE_CLOEXEC | _AT_EMPTY_PATH
    return _syscall("open_tree", _OPEN_TREE, fd, b"", flags)


def attach_mount(mount_fd: int, directory_fd: int) -> None:
    """Attach the mount `mount_fd` at the directory `directory_fd`, using move_mount(2).

    No path is resolved, so a symlink cannot redirect the mount.
    """
    _syscall("move_mount", _MOVE_MOUNT, mount_fd, b"", directory_fd, b"", _MOVE_MOUNT_BOTH_EMPTY)


def set_mount_attributes(
    mount_fd: int, *, set_: int = 0, clear: int = 0, propagation: int = 0
) -> None:
    """Set and clear MOUNT_ATTR_* flags on the mount `mount_fd`. Needs Linux 5.12.

    Fails with EBUSY if RDONLY is set while a file is open for writing.
    """
    attr = _MountAttr(set_, clear, propagation, 0)
    raw = bytes(attr)
    _syscall("mount_setattr", _MOUNT_SETATTR, mount_fd, b"", _AT_EMPTY_PATH, raw, len(raw))


def mount(source: str, target: str, fs_type: str, flags: int, data: str = "") -> None:
    """Call mount(2)."""
    arguments = (source.encode(), target.encode(), fs_type.encode(), ctypes.c_ulong(flags))
    _checked(_libc.mount(*arguments, data.encode()), f"mount {target}")


def unmount(path: str, flags: int = 0) -> None:
    """Call umount2(2)."""
    _checked(_libc.umount2(os.fsencode(path), flags), f"umount {path}")


def filesystem_magic(fd: int) -> int:
    """Return the type (`f_type`) of the filesystem that contains `fd`."""
    buffer = (ctypes.c_long * 64)()
    _checked(_libc.fstatfs(fd, ctypes.byref(buffer)), "fstatfs")
    return int(buffer[0])


def unshare(flags: int) -> None:
    """Call unshare(2)."""
    _checked(_libc.unshare(flags), "unshare")


def enter_namespace(pidfd: int, flags: int) -> None:
    """Enter namespaces of the process `pidfd`, using setns(2).

    CLONE_NEWPID affects only child processes that are created afterwards.
    """
    _checked(_libc.setns(pidfd, flags), "setns")


def open_signals(numbers: Iterable[int]) -> int:
    """Return a signalfd(2) for the signals `numbers`, which the caller must have blocked."""
    mask = ctypes.create_string_buffer(128)
    for number in numbers:
        _libc.sigaddset(mask, number)
    return _checked(_libc.signalfd(-1, mask, os.O_NONBLOCK | os.O_CLOEXEC), "signalfd")


def read_signals(descriptor: int) -> list[tuple[int, int, int]]:
    """Return pending signals, each as its number, `si_code` and the sender's pid."""
    try:
        return list(struct.iter_unpack(_SIGNAL_INFO, os.read(descriptor, 8192)))
    except BlockingIOError:
        return []


def forbid_tracing() -> None:
    """Stop this process and its children from reading other processes' memory or environment.

    The process enters a Landlock sandbox, from which it cannot trace outside processes. The sandbox
    allows all file access.

    The caller must first set no_new_privs. Does nothing without Landlock, or before Linux 5.19.
    Source: landlock(7).
    """
    handled = struct.pack("=Q", _LANDLOCK_REFER)
    root = os.open("/", os.O_PATH | os.O_CLOEXEC)
    try:
        rules = _syscall("landlock", _LANDLOCK_CREATE_RULESET, handled, len(handled), 0)
        # Without this rule, Landlock denies moving files between directories.
        everywhere = struct.pack("=Qi", _LANDLOCK_REFER, root)
        _syscall("landlock", _LANDLOCK_ADD_RULE, rules, _LANDLOCK_RULE_PATH_BENEATH, everywhere, 0)
        _syscall("landlock", _LANDLOCK_RESTRICT_SELF, rules, 0)
        os.close(rules)
    except OSError as error:
        if error.errno not in {errno.ENOSYS, errno.EOPNOTSUPP, errno.EINVAL}:
            raise
    finally:
        os.close(root)


def prctl(option: int, argument: int = 0) -> int:
    """Call prctl(2) with `option` and `argument`, passing zero for the remaining arguments."""
    zeros = [ctypes.c_ulong(0)] * 3
    return _checked(_libc.prctl(option, ctypes.c_ulong(argument), *zeros), f"prctl {option}")


def set_process_name(name: str) -> None:
    """Set the name that /proc/PID/comm shows. Call this from the main thread.

    Writing to that file would need root, because root owns it while the process is not dumpable.
    """
    buffer = ctypes.create_string_buffer(name.encode())
    prctl(PR_SET_NAME, ctypes.addressof(buffer))


def set_seccomp_filter(instructions: bytes) -> None:
    """Install a classic BPF program (8 bytes per instruction) for this thread and its children."""
    buffer = ctypes.create_string_buffer(instructions, len(instructions))

    class Program(ctypes.Structure):
        _fields_ = (("length", ctypes.c_ushort), ("filter", ctypes.c_void_p))

    program = Program(len(instructions) // 8, ctypes.addressof(buffer))
    address = ctypes.c_ulong(ctypes.addressof(program))
    mode = ctypes.c_ulong(2)
    zero = ctypes.c_ulong(0)
    _checked(_libc.prctl(PR_SET_SECCOMP, mode, address, zero, zero), "seccomp")


def clear_capabilities() -> None:
    """Clear this thread's effective, permitted and inheritable Linux capabilities."""
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    _checked(_libc.capset(ctypes.byref(header), ctypes.byref((ctypes.c_uint32 * 6)())), "capset")


def clock_is_synchronised() -> bool:
    """Return whether the kernel's clock is synchronised, for example by NTP (adjtimex(2))."""
    buffer = ctypes.create_string_buffer(512)
    return _checked(_libc.adjtimex(buffer), "adjtimex") != _TIME_ERROR


def peer_pidfd(connection: "socket.socket") -> int | None:
    """Return a pidfd of the process that connected to a unix socket; None before Linux 6.5.

    Raises ProcessLookupError if that process has ended and was reaped.
    """
    import socket  # noqa: PLC0415  # `exec` imports this module, but starts faster without that one

    try:
        return connection.getsockopt(socket.SOL_SOCKET, _SO_PEERPIDFD)
    except OSError as error:
        if error.errno == errno.ENOPROTOOPT:
            return None
        if error.errno not in (errno.ESRCH, errno.ENODATA, errno.EINVAL):
            raise  # such as EMFILE: this process has too many files open
        # Which of these three it is depends on the kernel.
        raise ProcessLookupError(error.errno, "the peer has ended") from None


class MountEntry(NamedTuple):
    """One mount, as a line of /proc/PID/mountinfo describes it."""

    mount_id: int
    root: str
    mount_point: str
    options: frozenset[str]
    fs_type: str
    source: str
    super_options: frozenset[str]
    shared: bool = False
    """Whether new mounts below this one propagate to other mount namespaces."""
    parent_id: int = 0
    """The id of the parent mount."""
    device: int = 0
    """The device number, equal to `st_dev` of the mount's files."""


_ESCAPE = re.compile(r"\\([0-7]{3})")


def _unescaped(text: str) -> str:
    return _ESCAPE.sub(lambda match: chr(int(match[1], 8)), text)


def mount_table(process: Path = Path("/proc/self")) -> tuple[MountEntry, ...]:
    """Return all mounts that a process sees, in the order of mounting."""
    # Only a newline is escaped in paths, so no other character may end a line.
    lines = os.fsdecode((process / "mountinfo").read_bytes()).split("\n")
    return tuple(_parse_mount(line) for line in lines if line)


def _parse_mount(line: str) -> MountEntry:
    mount_part, _, super_part = line.partition(" - ")
    mount_id, parent_id, device, root, mount_point, options, *propagation = mount_part.split(" ")
    fs_type, source, super_options = super_part.split(" ", 2)
    return MountEntry(
        int(mount_id),
        _unescaped(root),
        _unescaped(mount_point),
        frozenset(options.split(",")),
        fs_type,
        _unescaped(source),
        frozenset(super_options.split(",")),
        any(field.startswith("shared:") for field in propagation),
        int(parent_id),
        os.makedev(*map(int, device.split(":"))),
    )


def mount_of(fd: int) -> MountEntry | None:
    """Return the mountinfo entry for the open file `fd`, or None if its mount has no path."""
    for line in Path(f"/proc/self/fdinfo/{fd}").read_text().splitlines():
        if line.startswith("mnt_id:"):
            wanted = int(line.split()[1])
            return next((entry for entry in mount_table() if entry.mount_id == wanted), None)
    return None
