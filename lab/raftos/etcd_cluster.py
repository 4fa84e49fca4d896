"""Runs an etcd cluster for the comparison with the Raft library raftos.

Each member is a process, and a relay between the members can simulate network partitions. The
members use the same Raft timing and election options as Strongroom's managers. They use no TLS,
because all traffic is on loopback and their data is temporary.
"""

import asyncio
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager, chdir, suppress
from dataclasses import dataclass
from pathlib import Path

from strongroom.cluster.engine import etcd_launch
from strongroom.cluster.engine.etcd import EtcdEngine
from strongroom.cluster.engine.etcd_member import QUOTA_BYTES
from strongroom.cluster.engine.interface import Committed, Put
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.lab.machine.layout import HOST
from strongroom.lab.raftos.ports import reserve_port
from strongroom.lab.raftos.streams import StreamRelay

START_TIMEOUT_S = 120.0
_PERIOD_S = 0.05
_ID_BYTES = 16


@dataclass(slots=True)
class Member:
    """The process of one etcd member."""

    name: str
    command: list[str]
    directory: Path
    process: asyncio.subprocess.Process | None = None

    async def start(self) -> None:
        """Start the member, with its existing data directory if it has one."""
        # etcd 3.4 does not start if a killed member has left its socket file.
        (self.directory / f"{self.name}.sock:0").unlink(missing_ok=True)
        with (self.directory / f"{self.name}.log").open("ab") as log:
            self.process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-I", etcd_launch.__file__, str(os.getpid()), *self.command),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.directory,
                env={},
            )

    async def kill(self) -> None:
        """Kill the member with SIGKILL, to simulate a power cut."""
        if self.process is not None:
            with suppress(ProcessLookupError):
                self.process.send_signal(signal.SIGKILL)
            await self.process.wait()


@dataclass(slots=True)
class EtcdCluster:
    """Running etcd members, and the relay that connects them."""

    nodes: dict[str, EtcdEngine]
    """A connection to each member, by the member's name."""
    relay: StreamRelay

    def cut(self, side: Collection[str], other: Collection[str]) -> None:
        """Block all traffic between two groups of members."""
        self.relay.cut(side, other)

    def heal(self) -> None:
        """End the simulated network partition."""
        self.relay.heal()

    async def wait_for_leader(self) -> str:
        """Return the name of the leading member, as soon as there is one."""
        while True:
            with suppress(ClusterError):
                leader = (await self._engine().status()).leader
                if leader:
                    return leader
            await asyncio.sleep(_PERIOD_S)

    async def wait_until_stable(self) -> None:
        """Wait until every member can reach the leader."""
        for engine in self.nodes.values():
            while True:
                with suppress(ClusterError):
                    await engine.barrier()
                    break

    async def put(self, key: str, value: str, among: Collection[str] = ()) -> str:
        """Set `key` to `value`, retrying until the write commits.

        The write is sent to the first member in `among`, or to any member if `among` is empty.
        Returns that member's name.
        """
        name = next(iter(among or self.nodes))
        request_id = Entropy().token(_ID_BYTES)
        while True:
            written = [Put(key.encode(), value.encode())]
            outcome = await self.nodes[name].transact(request_id, [], written)
            if isinstance(outcome, Committed):
                return name

    async def get(self, key: str) -> str | None:
        """Return the value of a key, using a linearizable read."""
        while True:
            with suppress(ClusterError):
                entry = await self._engine().read(key.encode())
                return entry.value.decode() if entry else None

    def _engine(self) -> EtcdEngine:
        return next(iter(self.nodes.values()))


@asynccontextmanager
async def etcd_cluster(
    program: Path, directory: Path, count: int, *, quota_bytes: int = QUOTA_BYTES
) -> AsyncIterator[EtcdCluster]:
    """Run an etcd cluster on loopback until the `async with` block ends.

    It has `count` members, named n1, n2 and so on. `program` is the etcd executable. The members
    store their data in `directory`, up to `quota_bytes` each.
    """
    names = [f"n{number}" for number in range(1, count + 1)]
    _create_directory(directory)
    async with AsyncExitStack() as stack:
        holders = {name: stack.enter_context(reserve_port(socket.SOCK_STREAM)) for name in names}
        addresses = {name: holder.getsockname() for name, holder in holders.items()}
        # A socket's path is limited to about 100 bytes, so both sides use a relative path.
        stack.enter_context(chdir(directory))
        relay = await stack.enter_async_context(StreamRelay(addresses))
        initial = ",".join(f"{name}=http://{relay.address(name)}" for name in names)
        nodes = {}
        for name, (_, port) in addresses.items():
            command = command_line(program, name, port, relay.address(name), initial)
            command.append(f"--quota-backend-bytes={quota_bytes}")
            socket_path = Path(f"{name}.sock:0")
            member = Member(name, command, directory)
            stack.push_async_callback(member.kill)
            holders[name].close()
            await member.start()
            nodes[name] = await EtcdEngine.connect(
                socket_path, Clock(), Entropy(), quota_bytes=quota_bytes
            )
            stack.push_async_callback(nodes[name].close)
        cluster = EtcdCluster(nodes, relay)
        async with asyncio.timeout(START_TIMEOUT_S):
            await cluster.wait_until_stable()
        known = await next(iter(nodes.values())).status()
        relay.know({member.member_id: member.name for member in known.members})
        yield cluster


def _create_directory(directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)


def command_line(program: Path, name: str, port: int, advertised: str, initial: str) -> list[str]:
    """Return the command that starts an etcd member.

    The member listens for its peers on `port`. `advertised` is the `host:port` that the peers
    connect to, which may be a relay. `initial` lists all members, in the form `n1=URL,n2=URL`.
    """
    options = {
        "name": name,
        "data-dir": f"{name}.data",
        "listen-peer-urls": f"http://{HOST}:{port}",
        "initial-advertise-peer-urls": f"http://{advertised}",
        "listen-client-urls": f"unix://{name}.sock:0",
        "advertise-client-urls": f"unix://{name}.sock:0",
        "initial-cluster": initial,
        "initial-cluster-state": "new",
        "heartbeat-interval": 50,
        "election-timeout": 500,
        "pre-vote": "true",
        "logger": "zap",
    }
    return [str(program), *(f"--{option}={value}" for option, value in options.items())]
