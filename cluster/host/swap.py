"""Checks whether swap makes an agent on this machine refuse to mount services' files.

The kernel can swap a tmpfs to disk, unless it has the option `noswap`. That option needs Linux 6.4,
and is refused in a user namespace. The checks change nothing, and work without root. Standard
library only. Source: ADR 0009, fsopen(2).
"""

import ctypes
import errno
import os
import re
from contextlib import suppress

from strongroom.cluster.host import memory
from strongroom.cluster.host.checks import Check, Strength

REMEDY = (
    "run `sudo swapoff -a` and `sudo systemctl mask swap.target` (docs/how-to/troubleshoot.md#swap)"
)
"""How to turn swap off, now and after a reboot.

Editing /etc/fstab is not enough, because systemd also finds swap partitions and zram by itself. It
starts all three kinds through swap.target.
"""
_NAME = "tmpfs noswap"
_FIRST_KERNEL = [6, 4]
_FSOPEN, _FSCONFIG = 430, 431  # the same on every architecture


def check_noswap() -> Check:
    """Check that a tmpfs can be kept out of swap. Only a refusal that was seen is insecure."""
    reason = _try_noswap()
    if reason is None:
        untried = "cannot be tried without CAP_SYS_ADMIN"
        return Check(_NAME, Strength.WEAK, find_obstacle() or untried)
    if not reason:
        return Check(_NAME, Strength.SECURE, "supported")
    detail = f"{reason}; needs Linux 6.4 and no user namespace"
    if memory.active_swaps():
        return Check(_NAME, Strength.INSECURE, f"{detail}; {REMEDY}")
    return Check(_NAME, Strength.WEAK, f"{detail}; keep swap off")


def find_obstacle() -> str:
    """Return why an agent without `--allow-swap` would mount nothing, with the remedy, or ""."""
    if not memory.active_swaps():
        return ""
    reason = _try_noswap()
    if reason is None:
        reason = _predict_noswap()
    return describe_refusal(reason) if reason else ""


def describe_refusal(reason: str) -> str:
    """Return the error for a mount whose option `noswap` the kernel refuses for `reason`.

    The text is short, because managers store only the beginning of a node's error.
    """
    reason = reason.removeprefix("tmpfs: ")
    return f"swap is active, and tmpfs noswap is refused ({reason}); {REMEDY}"


def _try_noswap() -> str | None:
    """Return why the kernel refuses `noswap`: "" if it does not, None if we may not ask."""
    syscall, wide = ctypes.CDLL(None, use_errno=True).syscall, ctypes.c_long
    context = syscall(wide(_FSOPEN), b"tmpfs", wide(0))
    if context < 0:
        number = ctypes.get_errno()
        return None if number in {errno.EPERM, errno.EACCES} else f"fsopen: {os.strerror(number)}"
    try:
        # The kernel checks an option when it is set, so no file system has to be created.
        if syscall(wide(_FSCONFIG), wide(context), wide(0), b"noswap", None, wide(0)) == 0:
            return ""
        with suppress(OSError):
            return os.read(context, 4096).decode(errors="replace").strip().removeprefix("e ")
        return os.strerror(ctypes.get_errno())
    finally:
        os.close(context)


def _predict_noswap() -> str:
    """Return why this kernel would refuse `noswap` even to root, or ""."""
    release = os.uname().release
    if [int(number) for number in re.findall(r"\d+", release)] < _FIRST_KERNEL:
        return f"it needs Linux 6.4, and this is {release}"
    return "" if memory.in_initial_user_namespace() else "this is a user namespace"
