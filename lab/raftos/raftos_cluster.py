"""Runs a cluster of raftos processes, connected by a relay that can simulate network partitions."""

import asyncio
import itertools
import json
import os
import socket
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from strongroom.lab.machine.layout import HOST
from strongroom.lab.raftos.datagrams import DatagramRelay
from strongroom.lab.raftos.ports import reserve_port

START_TIMEOUT_S = 60.0
HEARTBEAT_S = 0.2
_PERIOD_S = 0.05
_PROGRAM = Path(__file__).with_name("node.py")


class NodeError(Exception):
    """A node's process has ended, or raftos raised an exception during a command."""


@dataclass(slots=True)
class Node:
    """The process of one raftos node, controlled through its standard input and output."""

    name: str
    command: list[str]
    log: Path
    _process: asyncio.subprocess.Process | None = None
    _reading: asyncio.Task[None] | None = None
    _responses: dict[int, asyncio.Future[Any]] = field(default_factory=dict)
    _numbers: itertools.count[int] = field(default_factory=itertools.count)

    async def start(self) -> None:
        """Start the node, with its existing data directory if it has one."""
        with self.log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *self.command,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                env={"PATH": os.defpath},
            )
        assert self._process.stdout is not None
        async with asyncio.timeout(START_TIMEOUT_S):
            if not await self._process.stdout.readline():
                raise NodeError(f"{self.name} did not start: {self.last_log_line()}")
        self._reading = asyncio.create_task(self._read(self._process.stdout))

    async def ask(self, do: str, **words: object) -> Any:  # noqa: ANN401  # JSON
        """Send a command to the node, and wait without a timeout for its result.

        `do` is the command, and `words` are its arguments, as in `ask("set", name="k", value="v")`.
        Raises NodeError if the command fails or the process ends.
        """
        assert self._process is not None
        assert self._process.stdin is not None
        number = next(self._numbers)
        self._responses[number] = asyncio.get_running_loop().create_future()
        try:
            self._process.stdin.write(json.dumps({"id": number, "do": do, **words}).encode())
            self._process.stdin.write(b"\n")
            return await self._responses[number]
        finally:
            del self._responses[number]

    async def kill(self) -> None:
        """Kill the node with SIGKILL, to simulate a power cut."""
        if self._process is None or self._reading is None:
            return
        with suppress(ProcessLookupError):
            self._process.kill()
        await self._process.wait()
        await self._reading

    def last_log_line(self) -> str:
        """Return the last line of the node's log."""
        lines = self.log.read_text(errors="replace").splitlines()
        return lines[-1] if lines else "it printed nothing"

    async def _read(self, stdout: asyncio.StreamReader) -> None:
        while line := await stdout.readline():
            response = json.loads(line)
            future = self._responses.get(response["id"])
            if future is None or future.done():
                continue
            if "error" in response:
                future.set_exception(NodeError(response["error"]))
            else:
                future.set_result(response["answer"])
        for future in self._responses.values():
            if not future.done():
                future.set_exception(NodeError(f"{self.name} has ended"))


@dataclass(slots=True)
class RaftosCluster:
    """Running raftos nodes, and the relay that connects them."""

    nodes: dict[str, Node]
    relay: DatagramRelay

    def cut(self, side: Collection[str], other: Collection[str]) -> None:
        """Block all traffic between two groups of nodes."""
        self.relay.cut(side, other)

    def heal(self) -> None:
        """End the simulated network partition."""
        self.relay.heal()

    async def wait_for_leader(self) -> str:
        """Wait until a node reports that it is the leader, and return its name."""
        return (await self._leader()).name

    async def wait_until_stable(self) -> None:
        """Wait until there is exactly one leader, and all nodes are in the same Raft term."""
        while True:
            states = [await node.ask("state") for node in self.nodes.values()]
            leaders = [state for state in states if state["role"] == "Leader"]
            if len(leaders) == 1 and {state["term"] for state in states} == {leaders[0]["term"]}:
                return
            await asyncio.sleep(_PERIOD_S)

    async def _leader(self, among: Collection[str] = ()) -> Node:
        """Wait until a node reports that it is the leader, and return that node.

        Only the nodes named in `among` are asked, or all nodes if `among` is empty.
        """
        while True:
            for name in among or self.nodes:
                if (await self.nodes[name].ask("state"))["role"] == "Leader":
                    return self.nodes[name]
            await asyncio.sleep(_PERIOD_S)

    async def put(self, key: str, value: str, among: Collection[str] = ()) -> str:
        """Set `key` to `value`, and return the name of the node that acknowledged the write.

        The write goes to the leader, and is retried if it is refused. `among` limits the search for
        the leader to the named nodes. If `among` has only one node, that node is used without a
        search.
        """
        while True:
            leader = (
                self.nodes[name] if (name := _get_single_name(among)) else await self._leader(among)
            )
            # A node that is not the leader refuses the write.
            with suppress(NodeError):
                await leader.ask("set", name=key, value=value)
                return leader.name
            await asyncio.sleep(_PERIOD_S)

    async def get(self, key: str) -> str | None:
        """Return the value of a key, as a leader reports it."""
        while True:
            with suppress(NodeError):
                value: str | None = await (await self._leader()).ask("get", name=key)
                return value


def _get_single_name(names: Collection[str]) -> str:
    return next(iter(names)) if len(names) == 1 else ""


@asynccontextmanager
async def raftos_cluster(
    python: Path,
    directory: Path,
    count: int,
    *,
    repaired: bool = False,
    heartbeat_s: float = HEARTBEAT_S,
) -> AsyncIterator[RaftosCluster]:
    """Run a raftos cluster of `count` nodes on loopback for the duration of the context.

    The nodes are named n1, n2 and so on. If `repaired` is true, they run with a fix for the bug in
    raftos's computation of a majority.
    """
    names = [f"n{number}" for number in range(1, count + 1)]
    _create_directory(directory)
    async with AsyncExitStack() as stack:
        holders = {name: stack.enter_context(reserve_port(socket.SOCK_DGRAM)) for name in names}
        addresses = {name: holder.getsockname() for name, holder in holders.items()}
        relay = await stack.enter_async_context(DatagramRelay(addresses))
        nodes = {}
        for name, (_, port) in addresses.items():
            peers = [relay.address(name, other) for other in names if other != name]
            words = command_line(python, f"{HOST}:{port}", peers, directory / name, heartbeat_s)
            words += ["--repaired"] if repaired else []
            nodes[name] = Node(name, words, directory / f"{name}.log")
            stack.push_async_callback(nodes[name].kill)
            holders[name].close()
            await nodes[name].start()
        yield RaftosCluster(nodes, relay)


def _create_directory(directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)


def command_line(
    python: Path, listen: str, peers: list[str], directory: Path, heartbeat_s: float
) -> list[str]:
    """Return the command that starts a raftos node.

    `python` is an interpreter that has raftos installed. `listen` is the node's own `host:port`,
    and `peers` has the addresses of the other nodes.
    """
    words = [str(python), str(_PROGRAM), "--listen", listen]
    words += [word for peer in peers for word in ("--peer", peer)]
    return [*words, "--directory", str(directory), "--heartbeat", str(heartbeat_s)]
