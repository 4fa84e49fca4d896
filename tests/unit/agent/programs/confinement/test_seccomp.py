"""Tests the seccomp filter's verdict on every system call, for x86_64 and aarch64.

The kernel can run only its own architecture's filter, and denies many of these calls to a service
anyway. So the tests interpret the BPF program, with the call numbers from libseccomp.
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
    """A small BPF interpreter that runs the agent's seccomp filter for a given CPU architecture, so
    that tests can see which system calls it allows. It follows seccomp(2) and the kernel's BPF
    documentation (filter.rst).
    """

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


def test_seccomp_filter_denies_exactly_the_system_calls_on_its_deny_list(calls):
    expected = dict.fromkeys(range(600), ALLOWED)
    expected |= dict.fromkeys(map(calls.number, seccomp._DENIED), DENIED)
    expected[calls.number("clone3")] = ABSENT
    assert {number: calls.judge(number) for number in expected} == expected


@pytest.mark.parametrize(("name", "more"), [("clone", ()), ("unshare", (TIME_NAMESPACE_BIT,))])
def test_clone_and_unshare_are_denied_only_with_namespace_flags(calls, name, more):
    denied = {bit for bit in range(64) if calls.judge(calls.number(name), 1 << bit) != ALLOWED}
    assert denied == {*NAMESPACE_BITS.values(), *more}


@pytest.mark.parametrize("ignored_by_the_kernel", [0, 1 << 32])
def test_ioctls_that_inject_terminal_input_are_denied(calls, ignored_by_the_kernel):
    denied = {
        command
        for command in range(0x5400, 0x5480)
        if calls.judge(calls.number("ioctl"), 0, command | ignored_by_the_kernel) != ALLOWED
    }
    assert denied == {termios.TIOCSTI, termios.TIOCLINUX}


def test_system_calls_of_32_bit_abis_are_denied(calls):
    if calls.machine == "x86_64":
        assert calls.judge(1 << 30) == DENIED, "the first call of x32"
    for other in (b"x86", b"arm"):
        calls.arch = calls.library.seccomp_arch_resolve_name(other)
        assert calls.judge(0) == DENIED


def test_seccomp_filter_defaults_to_host_architecture_and_refuses_unknown_architectures():
    machine = os.uname().machine
    assert seccomp.is_supported() == (machine in {"x86_64", "aarch64"})
    if seccomp.is_supported():
        assert seccomp.build_filter() == seccomp.build_filter(machine)
    with pytest.raises(KeyError):
        seccomp.build_filter("riscv64")
