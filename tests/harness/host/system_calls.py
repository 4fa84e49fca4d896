"""Imitates other kernels with a seccomp filter that fakes the results of system calls."""

import os
import struct
from collections.abc import Mapping

from strongroom.agent.host import linux

MOUNT_SETATTR = 442
MLOCKALL = {"x86_64": 151, "aarch64": 230}[os.uname().machine]
_LOAD, _EQUAL, _RETURN = 0x20, 0x15, 0x06
_ALLOW, _ERRNO = 0x7FFF0000, 0x00050000


def fake_results(results: Mapping[int, int]) -> None:
    """Make each system call in `results` return its errno, or 0 for success, without running.

    It holds for this process and its children, and cannot be undone.
    """
    program = [(_LOAD, 0, 0, 0)]
    for number, error in results.items():
        program += [(_EQUAL, 0, 1, number), (_RETURN, 0, 0, _ERRNO | error)]
    program.append((_RETURN, 0, 0, _ALLOW))
    linux.prctl(linux.PR_SET_NO_NEW_PRIVS, 1)
    linux.set_seccomp_filter(b"".join(struct.pack("=HBBI", *step) for step in program))
