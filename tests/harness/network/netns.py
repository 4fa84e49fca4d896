"""Hosts in separate network namespaces, connected by a switch that can drop and delay packets.

Only this process's file descriptors hold the namespaces and devices, so they never outlive it.
`enter_own_network` first detaches the process from the machine's network, so that a test can reach
only its own hosts. Needs root and iproute2.
"""

import ctypes
import fcntl
import json
import os
import struct
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self

CLONE_NEWNET: Final = 0x40000000
TUNSETIFF: Final = 0x400454CA
IFF_TUN: Final = 0x0001
IFF_NO_PI: Final = 0x1000
MTU: Final = 9000
SUBNET: Final = "10.77.0"
OWN: Final = f"{SUBNET}.254"
"""The address of the process that runs the hosts."""

_libc = ctypes.CDLL(None, use_errno=True)

Link = tuple[float, float, float]
"""The quality of a network link: packet loss (0 to 1), delay in ms, and jitter in ms."""
CUT: Final[Link] = (1.0, 0.0, 0.0)


@dataclass(frozen=True, slots=True)
class Host:
    """A simulated host: a network namespace with one IP address."""

    name: str
    address: str
    namespace: int
    """The file descriptor that keeps the network namespace alive."""
    tun: int

    def command(self, argv: Sequence[str]) -> list[str]:
        """Return a command line that executes `argv` in this host's namespace, without forking."""
        return ["nsenter", f"--net=/proc/{os.getpid()}/fd/{self.namespace}", "--", *argv]


def enter_own_network() -> None:
    """Move this process into a network of its own; call it before any thread is started."""
    assert threading.active_count() == 1, "threads would stay behind in the machine's network"
    _unshare()
    _run(["ip", "link", "set", "lo", "up"])


@contextmanager
def own_loopback() -> Iterator[None]:
    """Give this thread, and the processes that it starts, a network that has only loopback."""
    with enter_network_of("thread-self"):
        _unshare()
        _run(["ip", "link", "set", "lo", "up"])
        yield


@contextmanager
def enter_network_of(pid: int | str) -> Iterator[None]:
    """Run the block, and the processes that it starts, in the network namespace of `pid`."""
    with (
        Path("/proc/thread-self/ns/net").open("rb") as before,
        Path(f"/proc/{pid}/ns/net").open("rb") as network,
    ):
        assert _libc.setns(network.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        try:
            yield
        finally:
            assert _libc.setns(before.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())


@dataclass(slots=True)
class Network:
    """Simulated hosts and the switch between them. This process has the IP address `OWN`."""

    hosts: dict[str, Host] = field(default_factory=dict)
    rules: dict[tuple[str, str], Link] = field(default_factory=dict)
    _switch: subprocess.Popen[bytes] | None = None

    @classmethod
    def create(cls, names: Iterable[str]) -> Self:
        """Create a network that connects this process and one new host for each name."""
        network = cls()
        own = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        network.hosts["own"] = Host("own", OWN, own, _create_tun_device(OWN))
        for number, name in enumerate(names, 1):
            network.hosts[name] = _create_host(name, f"{SUBNET}.{number}")
        network._start()
        return network

    def address(self, name: str) -> str:
        """Return a host's address."""
        return self.hosts[name].address

    def set_links(self, links: dict[tuple[str, str], Link]) -> None:
        """Set the loss and delay for these (source, target) pairs, and clear all other faults."""
        self.rules = dict(links)
        rules = {
            f"{self.address(source)}>{self.address(target)}": link
            for (source, target), link in links.items()
        }
        assert self._switch is not None
        assert self._switch.stdin is not None
        self._switch.stdin.write(json.dumps(rules).encode() + b"\n")
        self._switch.stdin.flush()

    def close(self) -> None:
        """Stop the switch, and release the namespaces."""
        if self._switch is not None:
            assert self._switch.stdin is not None
            self._switch.stdin.close()
            self._switch.wait(10)
        for host in self.hosts.values():
            os.close(host.tun)
            os.close(host.namespace)

    def _start(self) -> None:
        program = Path(__file__).with_name("switch.py")
        words = [f"{host.address}={host.tun}" for host in self.hosts.values()]
        self._switch = subprocess.Popen(
            [sys.executable, "-I", str(program), *words],
            stdin=subprocess.PIPE,
            pass_fds=[host.tun for host in self.hosts.values()],
        )


def _create_host(name: str, address: str) -> Host:
    """Create a host's namespace in a temporary thread, so that the caller keeps its network."""
    made: list[Host] = []

    def make() -> None:
        _unshare()
        _run(["ip", "link", "set", "lo", "up"])
        namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        made.append(Host(name, address, namespace, _create_tun_device(address)))

    thread = threading.Thread(target=make)
    thread.start()
    thread.join()
    return made[0]


def _create_tun_device(address: str) -> int:
    fd = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(fd, TUNSETIFF, struct.pack("16sH22x", b"net0", IFF_TUN | IFF_NO_PI))
    _run(["ip", "address", "add", f"{address}/24", "dev", "net0"])
    _run(["ip", "link", "set", "net0", "mtu", str(MTU), "up"])
    return fd


def _unshare() -> None:
    if _libc.unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "a network namespace needs root")


def _run(argv: Sequence[str]) -> None:
    subprocess.run(argv, check=True, capture_output=True)
