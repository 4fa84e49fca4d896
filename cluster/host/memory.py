"""Prevents a process's memory from being swapped to disk, and reads memory limits.

Managers and agents hold keys and secret values in memory. Locking the memory keeps them out of
swap. If RLIMIT_MEMLOCK limits the process, locking is refused, because later allocations could
fail.

The module also lists swap areas, and checks whether a path is on a tmpfs. It uses only the standard
library. Sources: mlockall(2), proc_swaps(5), statfs(2), user_namespaces(7).
"""

import contextlib
import ctypes
import errno
import os
import resource
from pathlib import Path

_CAP_IPC_LOCK = 14
_INITIAL_USER_NAMESPACE = 0xEFFFFFFD
"""The inode number of the host's own user namespace, as opposed to a container's.

The kernel uses this fixed number on every machine (linux/proc_ns.h).
"""
_MCL_CURRENT, _MCL_FUTURE, _MCL_ONFAULT = 1, 2, 4
_TMPFS_MAGIC = 0x01021994


def active_swaps() -> tuple[str, ...]:
    """Return the names of active swap areas."""
    try:
        lines = Path("/proc/swaps").read_text().splitlines()
    except FileNotFoundError:  # a kernel without swap, or gVisor
        return ()
    return tuple(line.split()[0] for line in lines[1:])


def is_tmpfs(path: Path) -> bool:
    """Return whether a path exists and is on a tmpfs."""
    result = (ctypes.c_long * 32)()  # larger than struct statfs, whose first field is the type
    status = ctypes.CDLL(None).statfs(os.fsencode(path), result)
    return bool(status == 0 and result[0] == _TMPFS_MAGIC)


def usable_memory(root: Path = Path("/")) -> int:
    """Return how many bytes of memory this process may use at most.

    That is the machine's RAM, unless the process's cgroup or a parent cgroup sets a lower limit.
    `root` is the directory under which /proc and /sys are found. Source: cgroups(7).
    """
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    groups, own_groups = root / "sys/fs/cgroup", root / "proc/self/cgroup"
    for line in own_groups.read_text().splitlines() if own_groups.exists() else ():
        _, controllers, group = line.split(":", 2)
        if not controllers:
            own, limit = groups / group[1:], "memory.max"
        elif controllers == "memory":  # version 1
            own, limit = groups / "memory" / group[1:], "memory.limit_in_bytes"
        else:
            continue
        for directory in (own, *own.parents):  # a container may see its own group as the root
            with contextlib.suppress(OSError, ValueError):  # no such file, or "max"
                limits.append(int((directory / limit).read_text()))
    return min(limits)


def lock_refusal() -> str:
    """Explain why this process cannot lock its memory, and how to fix that.

    Returns "" if the memory can be locked.
    """
    limit = resource.getrlimit(resource.RLIMIT_MEMLOCK)[0]
    if limit == resource.RLIM_INFINITY:
        return ""
    # Only in the host's user namespace does CAP_IPC_LOCK lift the limit. Root of a rootless
    # container has the capability only in its own namespace.
    initial = in_initial_user_namespace()
    if initial and has_capability(_CAP_IPC_LOCK):
        return ""
    remedy = "set LimitMEMLOCK=infinity or `ulimit -l unlimited`"
    alternative = ", or allow CAP_IPC_LOCK" if initial else ""
    return f"locked memory is limited to {limit // 1024} KiB; {remedy}{alternative}"


def lock_memory() -> None:
    """Lock all current and future memory of this process in RAM.

    Each page is locked on first use (MCL_ONFAULT), so unused parts of thread stacks take no RAM.

    Raises OSError if RLIMIT_MEMLOCK limits this process, even if locking would succeed now. Later
    allocations could exceed the limit and fail, because unused pages count towards it too.
    """
    if refusal := lock_refusal():
        raise PermissionError(errno.EPERM, refusal)
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.mlockall(_MCL_CURRENT | _MCL_FUTURE | _MCL_ONFAULT) != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"mlockall: {os.strerror(number)}")


def keep_without_root() -> None:
    """Prepare a process with locked memory to drop its root privileges.

    Without root, RLIMIT_MEMLOCK would apply and make allocations fail. This function therefore
    removes the limit. If that is not permitted, it unlocks the memory instead.
    """
    no_limit = (resource.RLIM_INFINITY, resource.RLIM_INFINITY)
    try:
        resource.setrlimit(resource.RLIMIT_MEMLOCK, no_limit)
    except (OSError, ValueError):  # a container may forbid that
        ctypes.CDLL(None).munlockall()


def in_initial_user_namespace() -> bool:
    """Return whether this process is in the host's own user namespace."""
    try:
        return Path("/proc/self/ns/user").stat().st_ino == _INITIAL_USER_NAMESPACE
    except FileNotFoundError:  # a kernel without user namespaces
        return True


def has_capability(number: int) -> bool:
    """Return whether this process can currently use the Linux capability with this `number`.

    For example, 14 is CAP_IPC_LOCK.
    """
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("CapEff:"):
            return bool(int(line.split()[1], 16) >> number & 1)
    return False
