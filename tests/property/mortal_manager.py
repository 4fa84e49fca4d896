"""Crashes a manager at a chosen step, restarts it, and records the values that it sent.

A crash can happen before or after a transaction, before a read barrier, and before a message. A
value that left the manager counts as delivered, even without an acknowledgement.
"""

import asyncio
import contextlib
import shutil
from collections.abc import AsyncIterator, Awaitable
from pathlib import Path
from typing import Self, cast

from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.dispatcher.sessions import AgentSession
from strongroom.cluster.engine.interface import Compare, Engine, Operation, Outcome, WatchBatch
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.pki.node_envelope import ISSUE, NodeKeys, Recipient
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import ClusterError, SessionExpired
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.keyring import Keyring
from tests.harness.components.stores import StoreFixture, initialise_store
from tests.harness.fakes.clock import ManualClock
from tests.unit.dispatcher.lab import DispatchLab, FakeAgentConnection, build_hello

NODES = ("n1", "n2")
SECRETS = ("db", "key")
TIMEOUT_S = 30.0
Delivery = tuple[str, str, int]
"""A value that was sent to a node: (node id, secret id, version)."""


class Died(Exception):  # noqa: N818  # what happened to the manager
    """Raised when a manager tries to use its store or send a message after its simulated crash."""


class Fuse:
    """Simulates the crash of a manager at a chosen step.

    A step is a point at which the manager calls its storage engine, gets the result of a
    transaction, or sends a message to an agent.
    """

    def __init__(self, blow_at: int | None = None) -> None:
        """Let the manager take `blow_at` steps and then crash. With None, it never crashes."""
        self.blow_at = blow_at
        self.steps: list[str] = []
        self.gone = asyncio.Event()

    def step(self, name: str) -> None:
        """Record that the manager takes the step `name`, such as a transaction.

        Raise `Died` instead if the manager is set to crash at this step, or has already crashed.
        """
        if self.gone.is_set() or len(self.steps) == self.blow_at:
            self.gone.set()
            raise Died(name)
        self.steps.append(name)


class CrashingEngine:
    """Wraps a real storage engine, and makes each call a possible crash point."""

    def __init__(self, engine: Engine, fuse: Fuse) -> None:
        self._engine = engine
        self._fuse = fuse

    def __getattr__(self, name: str) -> object:
        return getattr(self._engine, name)

    async def transact(
        self, request_id: bytes, compares: tuple[Compare, ...], operations: tuple[Operation, ...]
    ) -> Outcome:
        """Run a transaction on the real engine. A simulated crash may occur before or after it."""
        self._fuse.step("transact")
        outcome = await self._engine.transact(request_id, compares, operations)
        self._fuse.step("answer")
        return outcome

    async def barrier(self) -> int:
        """Return a store revision that includes all acknowledged writes, unless the manager
        crashes.
        """
        self._fuse.step("barrier")
        return await self._engine.barrier()

    async def watch(self, prefix: bytes, from_revision: int) -> AsyncIterator[WatchBatch]:
        """Yield batches of changes from the real storage engine; raise `Died` after a simulated
        crash.
        """
        async for batch in self._engine.watch(prefix, from_revision):
            if self._fuse.gone.is_set():
                raise Died("watch")
            yield batch


class CrashableCluster:
    """A cluster on SQLite whose single manager can be crashed and restarted.

    The attribute `delivered` records which secret versions were sent to which nodes, across all
    restarts.
    """

    def __init__(self, path: Path, keyring: Keyring, root_key: SecretBytes, seed: int) -> None:
        self.path = path
        self.delivered: set[Delivery] = set()
        self.lives = 0
        self.fuse = Fuse()
        self._keys = keyring, root_key
        self._seed = seed
        self._stores: StoreFixture | None = None
        self._lab: DispatchLab | None = None

    @classmethod
    async def create(cls, path: Path, seed: int) -> Self:
        """Create a cluster with two nodes, and a global service that uses two secrets."""
        stores = await initialise_store(await SqliteEngine.open(path, ManualClock()), seed)
        lab = DispatchLab(stores, await stores.open("m1", "founder"))
        await lab.initialise()
        for name in NODES:
            await lab.join(name)
        for name in SECRETS:
            await lab.create_secret(name, name.encode())
        await lab.create_service("red", *SECRETS, is_global=True)
        await lab.run_rounds(lab.duty())
        await stores.close()
        return cls(path, stores.keyring, stores.root_key, seed)

    def copy_to(self, path: Path) -> CrashableCluster:
        """Return a cluster on a copy of the store. The manager must be stopped."""
        shutil.copy(self.path, path)
        return CrashableCluster(path, *self._keys, self._seed)

    @property
    def lab(self) -> DispatchLab:
        """The `DispatchLab` through which tests operate the currently running manager."""
        assert self._lab is not None
        return self._lab

    async def start_manager(self, fuse: Fuse | None = None) -> None:
        """Kill the running manager, if there is one, and start a new manager on the same store.

        `fuse` sets the step at which the new manager crashes. Steps are counted from the end of its
        startup.
        """
        await self.kill_manager()
        self.lives += 1
        self.fuse = Fuse()
        engine = await SqliteEngine.open(self.path, ManualClock())
        keyring, root_key = self._keys
        # A new seed avoids repeating the request ids of an earlier manager.
        self._stores = StoreFixture(engine, keyring, root_key, self._seed + 1 + self.lives)
        mortal = cast("Engine", CrashingEngine(engine, self.fuse))
        store = await self._stores.open("m1", f"life-{self.lives}", engine=mortal)
        self._lab = DispatchLab(self._stores, store)
        if fuse is not None:
            self.fuse.steps.clear()
            self.fuse.blow_at = fuse.blow_at

    async def kill_manager(self) -> None:
        """Stop the running manager at once, as a crash would."""
        if self._stores is not None:
            self.fuse.gone.set()
            await self._stores.close()
        self._stores = self._lab = None

    async def attempt(self, act: Awaitable[object]) -> bool:
        """Await the operation `act`; return True if it completes, False if the manager crashes."""
        acting = asyncio.ensure_future(act)
        dying = asyncio.create_task(self.fuse.gone.wait())
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await asyncio.wait((acting, dying), return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in (acting, dying):
                task.cancel()
            results = await asyncio.gather(acting, dying, return_exceptions=True)
        if self.fuse.gone.is_set():
            return False
        if isinstance(results[0], BaseException):
            raise results[0]
        return True

    def node_id(self, name: str) -> NodeId:
        """Return the id of the node called `name`, even if that node was evicted."""
        return next(
            NodeId(stored.record.id)
            for stored in self.lab.view.nodes.values()
            if stored.record.name == name
        )

    async def deliver(self, name: str) -> None:
        """Connect to the manager as the node `name`, receive its secrets, and acknowledge them."""
        node_id = self.node_id(name)
        keys = NodeKeys.generate(node_id)
        connection = FakeAgentConnection(lambda message: self._record_sent(node_id, message), keys)
        session = AgentSession(self.lab.parts, node_id, connection, "127.0.0.1")
        connection.send_as_agent(build_hello(envelope_keys=keys.public_keys()))
        running = asyncio.create_task(session.run())
        try:
            manifest = asyncio.create_task(connection.next(wire.Snapshot))
            await asyncio.wait((running, manifest), return_when=asyncio.FIRST_COMPLETED)
            manifest.cancel()
            if manifest.done() and not manifest.cancelled():
                connection.send_as_agent(_build_ack(manifest.result()))
            connection.send_as_agent(SessionExpired())
            await asyncio.wait([running])
        finally:
            running.cancel()
            with contextlib.suppress(Exception, asyncio.CancelledError):
                await running

    async def issue(self, name: str) -> None:
        """Act as the node `name`, and ask the manager for the first secret of each of its services.

        Each secret version that the manager returns is recorded in `self.delivered`.
        """
        node_id = self.node_id(name)
        keys = NodeKeys.generate(node_id).public_keys()
        recipient = Recipient.choose(keys, node_id, ISSUE)
        for assignment in assignments_of(self.lab.view, node_id).values():
            for file in assignment.files[:1]:
                with contextlib.suppress(ClusterError):
                    issued = await self.lab.issue.issue(
                        node_id, assignment.name, file.name, recipient
                    )
                    self.delivered.add((node_id, file.secret_id, issued.version))

    async def _record_sent(self, node_id: NodeId, message: wire.FromManager) -> None:
        """Add the secret versions that `message` carries to a node to `self.delivered`.

        The manager's simulated crash may occur first, in which case nothing is recorded.
        """
        self.fuse.step(type(message).__name__)
        if isinstance(message, wire.Values):
            self.delivered |= {
                (node_id, value.secret_id, value.version) for value in message.values
            }


def _build_ack(manifest: wire.Snapshot) -> wire.Ack:
    results = tuple(
        wire.ServiceResult(
            service.service_id,
            tuple(wire.VersionKey(file.secret_id, file.version) for file in service.files),
            spec_number=service.spec_number,
        )
        for service in manifest.services
    )
    return wire.Ack(manifest.revision, results)
