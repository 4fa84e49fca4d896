"""The filter's verdict on every system call, for both architectures.

The kernel can judge only its own architecture, and refuses many of these calls to a service even
without a filter. So the program is interpreted here, and libseccomp gives the calls their numbers.
"""

import ctypes
import errno
import os
import struct
import termios

import pytest

from strongroom.agent.programs.confinement import seccomp

ALLOWED, DENIED, ABSENT = 0x7FFF0000, 0x50000 + errno.EPERM, 0x50000 + errno.ENOSYS
NEWER_THAN_LIBSECCOMP = {"open_tree_attr": 467}
NAMESPACE_BITS = {"mount": 17, "cgroup": 25, "uts": 26, "ipc": 27, "user": 28, "pid": 29, "net": 30}
TIME_NAMESPACE_BIT = 7


class Filter:
    """One architecture's program, run as seccomp(2) and the kernel's filter.rst describe it."""

    def __init__(self, library, machine):
        self.library = library
        self.machine = machine
        self.arch = library.seccomp_arch_resolve_name(machine.encode())
        self.program = list(struct.iter_unpack("=HBBI", seccomp.build_filter(machine)))

    def number(self, name):
        known = self.library.seccomp_syscall_resolve_name_arch(self.arch, name.encode())
        return known if known >= 0 else NEWER_THAN_LIBSECCOMP[name]

    def judge(self, number, first=0, second=0):
        call = struct.pack("<Ii3Q", number, self.arch, 0, first, second)
        position = word = 0
        while True:
            code, if_true, if_false, operand = self.program[position]
            position += 1
            if code == 0x06:
                return operand
            if code == 0x20:
                (word,) = struct.unpack_from("<I", call, operand)
            else:
                holds = {0x15: word == operand, 0x35: word >= operand, 0x45: word & operand}[code]
                position += if_true if holds else if_false


@pytest.fixture(params=["x86_64", "aarch64"])
def calls(request):
    try:
        library = ctypes.CDLL("libseccomp.so.2")
    except OSError:
        pytest.skip("needs libseccomp")
    return Filter(library, request.param)


def test_listed_calls_are_denied_and_no_others(calls):
    expected = dict.fromkeys(range(600), ALLOWED)
    expected |= dict.fromkeys(map(calls.number, seccomp._DENIED), DENIED)
    expected[calls.number("clone3")] = ABSENT
    assert {number: calls.judge(number) for number in expected} == expected


@pytest.mark.parametrize(("name", "more"), [("clone", ()), ("unshare", (TIME_NAMESPACE_BIT,))])
def test_only_the_flags_of_new_namespaces_are_denied(calls, name, more):
    denied = {bit for bit in range(64) if calls.judge(calls.number(name), 1 << bit) != ALLOWED}
    assert denied == {*NAMESPACE_BITS.values(), *more}


@pytest.mark.parametrize("ignored_by_the_kernel", [0, 1 << 32])
def test_no_input_can_be_pushed_into_a_terminal(calls, ignored_by_the_kernel):
    denied = {
        command
        for command in range(0x5400, 0x5480)
        if calls.judge(calls.number("ioctl"), 0, command | ignored_by_the_kernel) != ALLOWED
    }
    assert denied == {termios.TIOCSTI, termios.TIOCLINUX}


def test_other_abis_are_no_way_past_the_list(calls):
    if calls.machine == "x86_64":
        assert calls.judge(1 << 30) == DENIED, "the first call of x32"
    for other in (b"x86", b"arm"):
        calls.arch = calls.library.seccomp_arch_resolve_name(other)
        assert calls.judge(0) == DENIED


def test_this_machine_gets_its_own_filter_and_an_unknown_one_none():
    machine = os.uname().machine
    assert seccomp.is_supported() == (machine in {"x86_64", "aarch64"})
    if seccomp.is_supported():
        assert seccomp.build_filter() == seccomp.build_filter(machine)
    with pytest.raises(KeyError):
        seccomp.build_filter("riscv64")
