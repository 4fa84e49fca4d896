"""A QEMU virtual machine with its own kernel, UEFI, a software TPM, swap, and no network.

Tests control it through a serial console. So what they type and read, such as the unlock key, is
stored only outside the machine, as in a password manager.
"""
# ruff: noqa: T201  # a failed test shows the terminal

import base64
import os
import re
import shutil
import socket
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from tests.harness.clusters.running import wait_until

PROMPT = r"<<(\d+)>> $"
WAIT_S = 900
ESCAPES = re.compile(r"\x1b\[[0-9;?!]*[A-Za-z]|\r")
TPM = "swtpm socket --tpm2 --tpmstate dir=. --ctrl type=unixio,path=tpm.sock"
QEMU = """
    qemu-system-x86_64 -machine q35,smm=off -smp 1 -m 768 -nodefaults -nic none -display none
    -drive if=pflash,format=raw,readonly=on,file=/usr/share/OVMF/OVMF_CODE_4M.fd
    -drive if=pflash,format=raw,file=firmware
    -drive if=virtio,format=raw,file=disk -drive if=virtio,format=raw,file=swap
    -chardev socket,id=tpm,path=tpm.sock -tpmdev emulator,id=tpm,chardev=tpm
    -device tpm-crb,tpmdev=tpm -device virtio-rng-pci
    -chardev file,id=log,append=on,path=console.log -serial chardev:log -serial unix:terminal.sock
    -kernel vmlinuz -initrd initrd.img
"""
KERNEL_OPTIONS = (
    "root=/dev/vda console=ttyS0 loglevel=4 "
    # The rest only makes emulation faster.
    "mitigations=off norandmaps nowatchdog no_timer_check cryptomgr.notests tsc=reliable"
)


def can_use_kvm():
    """Return whether KVM is accessible, and the processor has hardware virtualisation.

    Some virtual machines have `/dev/kvm` without it. There, the firmware hangs with "KVM internal
    error".
    """
    has_hardware = re.search(r"\b(vmx|svm)\b", Path("/proc/cpuinfo").read_text())
    return bool(has_hardware) and os.access("/dev/kvm", os.R_OK | os.W_OK)


class Guest:
    """A QEMU virtual machine. `directory` holds its disk image, TPM state and logs."""

    def __init__(self, directory):
        self.directory = directory
        self.disk, self.swap = directory / "disk", directory / "swap"
        self._running = ExitStack()
        shutil.copy("/usr/share/OVMF/OVMF_VARS_4M.fd", directory / "firmware")
        self.swap.touch(0o600)
        os.truncate(self.swap, 384 << 20)
        subprocess.run(["mkswap", self.swap], check=True, capture_output=True)

    def power_on(self):
        processor = "-accel kvm -cpu host" if can_use_kvm() else "-accel tcg -cpu Westmere"
        for stale in self.directory.glob("*.sock"):
            stale.unlink()
        self._start(TPM.split())
        wait_until((self.directory / "tpm.sock").exists, "the TPM listens")
        address = str(self.directory / "terminal.sock")
        with socket.create_server(address, family=socket.AF_UNIX) as listener:
            listener.settimeout(60)
            self._start([*QEMU.split(), *processor.split(), "-append", KERNEL_OPTIONS])
            self._terminal = self._running.enter_context(listener.accept()[0])
        self._log_in()

    def cut_power(self):
        """Simulate a power cut by killing QEMU. Data that is only in the virtual machine's page
        cache is lost, while data already written to its disks survives.
        """
        self._running.close()

    def reboot(self):
        self._terminal.sendall(b"sudo reboot\n")
        self._log_in()

    def run(self, command, replies=None):
        """Run a command on the virtual machine's terminal, and return its exit code and output.

        For interactive commands, `replies` maps the last words of each expected prompt to a
        function, which gets the output so far and returns the line to enter.
        """
        replies = replies or {}
        questions = [f"{re.escape(question)}$" for question in replies]
        line, shown = command, ""
        while True:
            self._terminal.sendall(f"{line}\n".encode())
            shown += self._read_until("|".join([PROMPT, *questions]))
            if prompt := re.search(PROMPT, shown):
                return int(prompt[1]), shown[: prompt.start()].partition("\n")[2].strip()
            (line,) = (reply(shown) for text, reply in replies.items() if shown.endswith(text))

    def ok(self, command, replies=None):
        """Run a command in the virtual machine, assert that it succeeds, and return its output."""
        code, shown = self.run(command, replies)
        assert code == 0, f"`{command}` exited with {code}:\n{shown}"
        return shown

    def wait_for(self, command):
        """Repeat a command until it succeeds."""
        self.ok(f"until ({command}) >/dev/null 2>&1; do sleep 10; done")

    def write_file(self, path, text):
        encoded = base64.b64encode(text.encode()).decode()
        self.ok(f"echo {encoded} | base64 -d | sudo tee {path} >/dev/null")

    def _start(self, words):
        words = ["setpriv", "--pdeathsig", "KILL", *words]
        process = self._running.enter_context(subprocess.Popen(words, cwd=self.directory))
        self._running.callback(process.kill)

    def _log_in(self):
        self._read_until(r"@box:~\$ $")
        self.ok("stty cols 1000; export SYSTEMD_PAGER= SYSTEMD_COLORS=0; PS1='<<$?>> '")
        self.run("systemctl is-system-running --wait")

    def _read_until(self, pattern):
        received, shown, start_s = b"", "", time.monotonic()
        try:
            while not re.search(pattern, shown):
                self._terminal.settimeout(max(0.001, start_s + WAIT_S - time.monotonic()))
                piece = self._terminal.recv(65536)
                assert piece, "the machine has turned off"
                received += piece
                shown = ESCAPES.sub("", received.decode(errors="replace"))
        finally:
            print(f"{shown}[{time.monotonic() - start_s:.0f} s]", flush=True)
        return shown
