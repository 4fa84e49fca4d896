"""Checks whether other processes of the same user can read a process's memory (PR_SET_DUMPABLE).

Root can read any process through CAP_SYS_PTRACE. The probe therefore drops that capability from its
effective set, which the kernel checks for a non-dumpable target. It stays in the permitted set,
which the kernel compares with the target's (`__ptrace_may_access`, `PTRACE_MODE_READ_REALCREDS`).
"""

import platform
import subprocess
import sys
from typing import Final

_GET_ROBUST_LIST: Final = {"x86_64": 274, "aarch64": 100}
_PROBE: Final = """
import ctypes, errno, sys
libc = ctypes.CDLL(None, use_errno=True)
CAP_SYS_PTRACE, VERSION_3 = 19, 0x20080522
header, data = (ctypes.c_uint32 * 2)(VERSION_3, 0), (ctypes.c_uint32 * 6)()
assert libc.capget(header, data) == 0
data[0] &= ~(1 << CAP_SYS_PTRACE)  # the lower half of the effective ones
assert libc.capset(header, data) == 0
head, size = ctypes.c_void_p(), ctypes.c_size_t()
number, pid = map(int, sys.argv[1:])
if libc.syscall(number, pid, ctypes.byref(head), ctypes.byref(size)) == 0:
    print("open")
elif ctypes.get_errno() == errno.EPERM:
    print("closed")
else:
    raise OSError(ctypes.get_errno(), "get_robust_list")
"""


def is_traceable_by_same_user(pid: int) -> bool:
    """Return whether a process of the same user can inspect `pid` without CAP_SYS_PTRACE."""
    number = str(_GET_ROBUST_LIST[platform.machine()])
    command = [sys.executable, "-I", "-c", _PROBE, number, str(pid)]
    result = subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
    return result == "open"


def read_locked_kb(pid: int) -> int:
    """Return how much of its memory a process has locked."""
    with open(f"/proc/{pid}/status") as status:  # noqa: PTH123  # a line of it
        return next(int(line.split()[1]) for line in status if line.startswith("VmLck:"))
