"""Runs one manager's agent sessions on a real sealed store, with a fake network."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress

import msgspec

from strongroom.cluster.control.operations.service_certificates import ServiceCertificates
from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.dispatcher.issue import Issue
from strongroom.cluster.dispatcher.presence import Presence
from strongroom.cluster.dispatcher.receipts import Receipts
from strongroom.cluster.dispatcher.sessions import AgentSession, SessionParts
from strongroom.cluster.engine.interface import Compare, Engine, Operation, Outcome, WatchBatch
from strongroom.cluster.pki.node_envelope import NodeKeys, staged
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import SessionExpired
from strongroom.cluster.protocol.ids import ManagerId, NodeId, SecretId, ServiceId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.barrier import FRESH_S
from strongroom.cluster.store.records.deliveries import ReceiptRecord, receipt_id
from strongroom.cluster.store.sealed_store import SealedStore
from tests.harness.components.stores import StoreFixture
from tests.harness.fakes.agent_messages import NO_FILES, build_agent_hello, respond_as_agent
from tests.harness.fakes.clock import ManualClock
from tests.unit.control.lab import MANAGER, ControlLab

TIMEOUT_S = 30.0
Hook = Callable[[], Awaitable[None]]


class WatchedEngine:
    """Wraps a storage engine so that a test can interrupt a manager or delay its change events.

    A manager calls `barrier` to check that its data is current, and the callback `before_barrier`
    runs first. Managers skip that check just after a commit, so while a callback is set, each
    commit advances `clock` far enough to make the check necessary.
    """

    def __init__(self, engine: Engine, clock: ManualClock | None = None) -> None:
        self._engine = engine
        self._clock = clock
        self.before_barrier: Hook | None = None
        self.flowing = asyncio.Event()
        self.flowing.set()

    def __getattr__(self, name: str) -> object:
        return getattr(self._engine, name)

    async def transact(
        self, request_id: bytes, compares: Sequence[Compare], operations: Sequence[Operation]
    ) -> Outcome:
        """Run the transaction on the wrapped storage engine.

        If a `before_barrier` callback is set, also advance the clock. Otherwise the manager would
        skip `barrier` after such a recent commit, and the callback would not run.
        """
        outcome = await self._engine.transact(request_id, compares, operations)
        if self.before_barrier is not None and self._clock is not None:
            self._clock.advance(FRESH_S)
        return outcome

    async def barrier(self) -> int:
        """Run the test's `before_barrier` callback, if any; then return the store's latest
        revision.
        """
        if self.before_barrier is not None:
            await self.before_barrier()
        return await self._engine.barrier()

    async def watch(self, prefix: bytes, from_revision: int) -> AsyncIterator[WatchBatch]:
        """Yield the wrapped storage engine's changes, waiting while a test has paused them."""
        async for batch in self._engine.watch(prefix, from_revision):
            await self.flowing.wait()
            yield batch


class FakeAgentConnection:
    """A fake connection that records the manager's messages and lets a test send the agent's.

    It responds to an InventoryRequest with `inventory`, and to a UseRequest with `use`.
    """

    def __init__(
        self,
        before_send: Callable[[wire.FromManager], Awaitable[None]],
        keys: NodeKeys,
        inventory: wire.Inventory = NO_FILES,
        use: wire.Use = wire.Use.IDLE,
    ) -> None:
        self._keys, self._inventory, self._use = keys, inventory, use
        self._listed: list[wire.Inventory] = []
        self.sent: list[wire.FromManager] = []
        self._before_send = before_send
        self._incoming: asyncio.Queue[wire.FromAgent | Exception] = asyncio.Queue()
        self._news = asyncio.Condition()
        self._read = 0

    async def send(self, message: wire.FromManager) -> None:
        """Record a message from the manager, after encoding and decoding it."""
        await self._before_send(message)
        async with self._news:
            self.sent.append(wire.decode_from_manager(wire.encode(message)))
            self._news.notify_all()
        response = respond_as_agent(message, self._inventory, self._use)
        if isinstance(response, wire.Inventory):
            self._listed.append(response)  # it overtakes what a test has queued for the session
        elif response is not None:
            self.send_as_agent(response)

    async def receive(self) -> wire.FromAgent:
        """Return the agent's next queued message, or raise the queued exception."""
        if self._listed:
            return self._listed.pop()
        message = await self._incoming.get()
        if isinstance(message, Exception):
            raise message
        return message

    def send_as_agent(self, message: wire.FromAgent | Exception) -> None:
        """Queue a message from the agent, or an exception that ends the connection."""
        self._incoming.put_nowait(message)

    async def next[M](self, kind: type[M]) -> M:
        """Wait for the manager's next message of this type, skipping messages of other types."""
        async with asyncio.timeout(TIMEOUT_S), self._news:
            while True:
                while self._read < len(self.sent):
                    message = self.sent[self._read]
                    self._read += 1
                    if isinstance(message, kind):
                        return message
                await self._news.wait()

    def values(self) -> list[bytes]:
        """Decrypt and return all secret values that the manager has sent."""
        return [
            value for m in self.sent if isinstance(m, wire.Values) for value in self.open_values(m)
        ]

    def open_values(self, message: wire.Values) -> list[bytes]:
        """Decrypt and return the secret values in one message."""
        (welcome,) = [message for message in self.sent if isinstance(message, wire.Welcome)]
        sealed = staged(message, welcome.suite, welcome.session_id)
        with self._keys.opening() as open_value:
            return [open_value(value).reveal() for value in sealed.values()]


class ConnectedAgent:
    """A test's handle on an open agent-manager session, through which it plays the agent."""

    def __init__(
        self, session: AgentSession, link: FakeAgentConnection, running: asyncio.Task[None]
    ) -> None:
        self.session = session
        self.link = link
        self.running = running

    async def wait_until_ended(self) -> None:
        """Wait until the agent's session with the manager ends; raise its error if it failed."""
        async with asyncio.timeout(TIMEOUT_S):
            await self.running

    async def acknowledge(self, manifest: wire.Snapshot | wire.Delta) -> None:
        """Tell the manager that the agent has mounted every file listed in the message `manifest`.

        Return once the manager has processed this acknowledgement.
        """
        changed = manifest.services if isinstance(manifest, wire.Snapshot) else manifest.changed
        removed = () if isinstance(manifest, wire.Snapshot) else manifest.removed
        results = tuple(
            wire.ServiceResult(
                assignment.service_id,
                tuple(wire.VersionKey(file.secret_id, file.version) for file in assignment.files),
                spec_number=assignment.spec_number,
            )
            for assignment in changed
        )
        self.link.send_as_agent(wire.Ack(manifest.revision, results, removed))
        await self.wait_until_processed()

    async def wait_until_processed(self) -> None:
        """Wait until the manager has processed all messages that the agent has sent."""
        self.link.send_as_agent(wire.LeaseRequest(77))
        while (await self.link.next(wire.Lease)).number != 77:
            pass


class DispatchLab(ControlLab):
    """A test manager that fake agents can connect to.

    It extends `ControlLab` with the dispatcher, the component that delivers secrets to agents.
    """

    def __init__(self, stores: StoreFixture, store: SealedStore, manager_id: str = MANAGER) -> None:
        super().__init__(stores, store)
        self.stores = stores
        own = ManagerId(manager_id)
        self.receipts = Receipts(store, self.clock, own, self.entropy)
        self.presence = Presence(store, self.clock, own)
        self.issue = Issue(store, self.receipts, self.entropy, self.presence.lost)
        self.parts = SessionParts(
            store=store,
            receipts=self.receipts,
            renewal=self.enrolment,
            certificates=ServiceCertificates(self.requests, self.issuer),
            presence=self.presence,
            clock=self.clock,
            entropy=self.entropy,
            manager_id=manager_id,
        )
        self.on_values: Hook | None = None
        store.view.subscribe(self.presence.on_change)

    async def deploy_service(self, *secrets: str, service: str = "red") -> NodeId:
        """Create the named secrets, a new node, and a service that uses those secrets on that node.

        Return the node's id.
        """
        node_id = await self.join(f"node-of-{service}")
        for name in secrets:
            await self.create_secret(name, name.encode())
        await self.create_service(service, *secrets, constraints=(f"node.name==node-of-{service}",))
        await self.run_rounds(self.duty())
        return node_id

    async def report_mounted(
        self, service: str, node_id: NodeId, versions: Mapping[str, int], error: str = ""
    ) -> None:
        """Record that a node has received and mounted the given versions of a service's secrets.

        `versions` maps secret names to version numbers. Nothing is recorded for an evicted node.
        """
        stored = self.view.service_by_name(service)
        assert stored is not None
        keys = tuple(self.key_of(name, number) for name, number in versions.items())
        if (assigned := assignments_of(self.view, node_id).get(stored.record.id)) is None:
            node = self.view.nodes.get(node_id)
            assert node is not None
            assert node.record.revoked_at is not None
            return
        files = tuple(
            msgspec.structs.replace(assigned.files[0], secret_id=key.secret_id, version=key.version)
            for key in keys
        )
        await self.receipts.ensure(node_id, (msgspec.structs.replace(assigned, files=files),))
        result = wire.ServiceResult(stored.record.id, keys, error, stored.record.spec_number)
        message = wire.Ack(wire.RevisionPair(1, "first", self.view.revision), (result,))
        await self.receipts.acknowledge(node_id, message, {})

    async def rotate(self, name: str, value: bytes) -> None:
        """Rotate the secret `name`, so that `value` becomes its current value."""
        await self.secrets.rotate(self.context(), name, SecretBytes(value))

    async def remove_service(self, name: str) -> None:
        """Remove a service and its tasks."""
        await self.services.remove(self.context(), name)
        await self.run_rounds(self.duty())

    async def evict(self, node_id: NodeId) -> None:
        """Remove the node with this id from the cluster."""
        stored = self.view.nodes.get(node_id)
        assert stored is not None
        await self.nodes.remove(self.context(), stored.record.name)

    def key_of(self, name: str, number: int = 1) -> wire.VersionKey:
        """Return the key by which messages to agents refer to version `number` of the secret
        `name`.
        """
        stored = self.view.secret_by_name(name)
        assert stored is not None
        return wire.VersionKey(stored.record.id, number)

    def receipt(
        self, node_id: NodeId, name: str, number: int = 1, service: str = "red"
    ) -> ReceiptRecord | None:
        """Return the record that version `number` of the secret `name` was sent to the node, or
        None.
        """
        stored = self.view.service_by_name(service)
        assert stored is not None
        found = self.view.receipts.get(
            receipt_id(
                SecretId(self.key_of(name).secret_id),
                VersionNumber(number),
                node_id,
                ServiceId(stored.record.id),
            )
        )
        return found.record if found else None

    @asynccontextmanager
    async def connect_agent(
        self,
        node_id: NodeId,
        *held: wire.VersionKey,
        highest: wire.RevisionPair | None = None,
        hello: wire.FromAgent | None = None,
        serial: str = "",
        inventory: wire.Inventory = NO_FILES,
        use: wire.Use = wire.Use.IDLE,
    ) -> AsyncIterator[ConnectedAgent]:
        """Connect a fake agent for this node to the manager, and yield the agent.

        Whenever the manager sends a secret value, assert that it recorded the delivery beforehand.
        """

        async def before_send(message: wire.FromManager) -> None:
            if isinstance(message, wire.Values):
                for value in message.values:
                    assert await self._has_receipt_on_disk(node_id, value), value
                if self.on_values is not None:
                    await self.on_values()

        keys = NodeKeys.generate(node_id)
        link = FakeAgentConnection(before_send, keys, inventory, use)
        session = AgentSession(self.parts, node_id, link, "127.0.0.1", serial)
        link.send_as_agent(
            hello or build_hello(*held, highest=highest, envelope_keys=keys.public_keys())
        )
        running = asyncio.create_task(session.run())
        agent = ConnectedAgent(session, link, running)
        try:
            yield agent
        finally:
            link.send_as_agent(SessionExpired())
            with suppress(Exception):
                await agent.wait_until_ended()

    async def _has_receipt_on_disk(self, node_id: NodeId, value: wire.Value) -> bool:
        """Return whether the store durably records that the node may have this secret version.

        The store is opened afresh, so that a record that exists only in memory does not count.
        """
        other = await self.stores.open("witness", self.entropy.token(8).hex())
        return any(
            (stored.record.secret_id, stored.record.version) == (value.secret_id, value.version)
            and stored.record.dropped_at is None
            for stored in other.view.receipts_of_node(node_id)
        )


def build_hello(*held: wire.VersionKey, **changed: object) -> wire.Hello:
    """Return the Hello message with which an agent opens a session."""
    return build_agent_hello(held=held, **changed)
