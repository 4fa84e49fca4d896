"""Simulated machines, each with its own network and mount namespace.

Commands can use the default paths and ports (/var/lib, /run, 7443) without affecting the host. The
process that holds the namespaces exits when its stdin closes, so they never outlive the test. Needs
root and iproute2.
"""

import os
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tests.harness.clusters.running import SCRIPTS, Process
from tests.harness.servers.etcd_cluster import require_etcd

RUN_TIMEOUT_S: Final = 180.0
_HOLD: Final = """set -e
ip link set lo up
mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/upper /run/work
programs=/usr/local/bin
layers=lowerdir=$programs,upperdir=/run/upper,workdir=/run/work
mount -t overlay -o "$layers" overlay "$programs"
mount -t tmpfs -o mode=755 tmpfs /var/lib
echo made
exec cat
"""


@dataclass
class Machine:
    """A machine simulated by namespaces; `home` is its user's home and working directory."""

    name: str
    address: str
    home: Path
    holder: subprocess.Popen[bytes]
    started: dict[str, Process] = field(default_factory=dict)
    """The background processes, by the command that started each."""

    def run(
        self, command: str, stdin: bytes = b"", more: Mapping[str, str] | None = None
    ) -> subprocess.CompletedProcess[bytes]:
        """Run a shell command on the machine; `more` adds environment variables."""
        return subprocess.run(
            self._build_argv(command), input=stdin, capture_output=True, check=False,
            timeout=RUN_TIMEOUT_S, env={**self._build_environment(), **(more or {})},
        )  # fmt: skip

    def words(self, command: str) -> list[str]:
        """Return the argv that runs `command` on the machine, with the environment of `run`."""
        variables = (f"{name}={value}" for name, value in self._build_environment().items())
        return ["env", "-i", *variables, *self._build_argv(command)]

    def ok(self, command: str, stdin: bytes = b"") -> str:
        """Run a shell command, assert that it succeeds, and return its stdout."""
        done = self.run(command, stdin)
        assert done.returncode == 0, (self.name, command, done.stdout, done.stderr)
        return done.stdout.decode()

    def start(self, command: str) -> Process:
        """Start a shell command in the background."""
        log = self.home / f"{self.name}-{len(list(self.home.glob('*.log')))}.log"
        process = Process(
            command, self._build_argv(f"exec {command}"), log, self._build_environment()
        )
        process.start()
        self.started[command] = process
        return process

    def end(self, prefix: str) -> None:
        """Stop the background processes whose command starts with `prefix`."""
        for command in [line for line in self.started if line.startswith(prefix)]:
            process = self.started.pop(command)
            if process.running:
                process.stop()

    def program(self, name: str, text: str) -> None:
        """Put a program into /usr/local/bin, for this machine only."""
        self.ok(f"cat > /usr/local/bin/{name} && chmod 755 /usr/local/bin/{name}", text.encode())

    def close(self) -> None:
        """Stop the machine's processes, and release its namespaces."""
        self.end("")
        assert self.holder.stdin is not None
        self.holder.stdin.close()
        self.holder.wait(30)
        assert self.holder.stdout is not None
        self.holder.stdout.close()

    def _build_argv(self, command: str) -> list[str]:
        spaces = [f"--{kind}=/proc/{self.holder.pid}/ns/{short}" for kind, short in _SPACES]
        return ["nsenter", *spaces, "--", "sh", "-c", f"cd {self.home} && {command}"]

    def _build_environment(self) -> dict[str, str]:
        path = f"{SCRIPTS}:{require_etcd().parent}:{os.environ['PATH']}"
        kept = {name: value for name, value in os.environ.items() if not name.startswith("XDG_")}
        return {**kept, "PATH": path, "HOME": str(self.home)}


_SPACES: Final = (("net", "net"), ("mount", "mnt"))


@dataclass
class MachineNetwork:
    """A group of simulated machines that are connected by one network bridge."""

    home: Path
    machines: dict[str, Machine] = field(default_factory=dict)

    def add(self, name: str, address: str) -> Machine:
        """Create a machine with this IP address, and connect it to the others."""
        holder = subprocess.Popen(
            ["unshare", "--net", "--mount", "--propagation", "private", "sh", "-c", _HOLD],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE,
        )  # fmt: skip
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"made\n"
        machine = Machine(name, address, self.home, holder)
        self.machines[name] = machine
        self._connect(machine, len(self.machines))
        return machine

    def __getitem__(self, name: str) -> Machine:
        return self.machines[name]

    def close(self) -> None:
        """Shut down all machines."""
        for machine in self.machines.values():
            machine.close()

    def _connect(self, machine: Machine, number: int) -> None:
        """Connect a machine to the network bridge, which is on the first machine."""
        first = next(iter(self.machines.values()))
        device = "br0"
        if machine is first:
            # Without an address of its own, a bridge takes a new port's, and is lost to the others.
            machine.ok("ip link add br0 address 02:00:00:00:00:01 type bridge")
        else:
            device = "eth0"
            peer = f"type veth peer name eth0 netns {machine.holder.pid}"
            first.ok(f"ip link add port{number} {peer} && ip link set port{number} master br0 up")
        machine.ok(f"ip address add {machine.address}/24 dev {device} && ip link set {device} up")
