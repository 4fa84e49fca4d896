"""Command prefixes that imitate other system configurations, without affecting other processes."""

import os
import sys
from pathlib import Path

_IN_USER_NAMESPACE = """
import os, sys
from pathlib import Path
from strongroom.agent.host import linux

unshared, tell = os.pipe()
if os.fork() == 0:  # only a process outside the namespace may map a range
    os.close(tell)
    os.read(unshared, 1)
    for name in ("uid_map", "gid_map"):
        Path(f"/proc/{os.getppid()}/{name}").write_text("0 0 65536")
    os._exit(0)
linux.unshare(0x10000000 | linux.CLONE_NEWNS)
os.close(tell)
assert os.wait()[1] == 0
linux.mount("none", "/", "", linux.MS_REC | linux.MS_PRIVATE)
linux.mount(sys.argv[1], "/proc/swaps", "", linux.MS_BIND)
os.execvp(sys.argv[2], sys.argv[2:])
"""
_WITHOUT_SUBREAPER = """
import errno, os, struct, sys
from strongroom.agent.host import linux

load, equal, ret = 0x20, 0x15, 0x06
program = [
    (load, 0, 0, 0), (equal, 0, 3, int(sys.argv[1])),
    (load, 0, 0, 16), (equal, 0, 1, linux.PR_SET_CHILD_SUBREAPER),
    (ret, 0, 0, 0x00050000 | errno.EINVAL), (ret, 0, 0, 0x7FFF0000),
]
linux.prctl(linux.PR_SET_NO_NEW_PRIVS, 1)
linux.set_seccomp_filter(b"".join(struct.pack("=HBBI", *step) for step in program))
os.execvp(sys.argv[2], sys.argv[2:])
"""
_PRCTL = {"x86_64": "157", "aarch64": "167"}[os.uname().machine]

OLD_QEMU = (sys.executable, "-c", _WITHOUT_SUBREAPER, _PRCTL)
"""A command prefix under which PR_SET_CHILD_SUBREAPER fails, as in qemu-user 7.2."""


def without_noswap(directory: Path, *, has_swap: bool) -> tuple[str, ...]:
    """Return a command prefix that enters a user namespace, where `noswap` mounts are refused.

    The command sees a fake /proc/swaps, which is stored in `directory`.
    """
    swaps = directory / "swaps"
    swaps.write_text("Filename Type Size Used Priority\n" + "/dev/mock file 1 0 -2\n" * has_swap)
    return (sys.executable, "-c", _IN_USER_NAMESPACE, str(swaps))
