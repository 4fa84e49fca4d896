"""Connects the agent's `Session` to fake managers; a test delivers, repeats or drops messages.

Mounts are dictionaries. The session's effects are executed in order, as in `agent.main`.
"""

import math
from collections import deque

import msgspec

from strongroom.agent.session import effects
from strongroom.agent.session.assignments import version_key
from strongroom.agent.session.connections import HelloFacts
from strongroom.agent.session.lease import Grant
from strongroom.agent.session.session import Session
from strongroom.cluster.pki.node_envelope import EnvelopeSuite, NodeKeys
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.wire import (
    RevisionPair,
    ServiceAssignment,
    ServiceResult,
    VersionKey,
)
from tests.harness.fakes.scripted_peer import NODE_ID, ScriptedPeer, make_version_value

KEYS = NodeKeys.generate(NODE_ID, (EnvelopeSuite.X25519,))
FACTS = HelloFacts("test", "boot", "kernel", "secure", KEYS.public_keys())


class SessionDriver:
    """Runs an agent's `Session` against fake managers, on a clock that only `tick` advances."""

    def __init__(self, *managers: ScriptedPeer) -> None:
        self.managers = list(managers)
        self.now_s = 1000.0
        self.mounts: dict[str, dict[str, bytes]] = {}
        self.mounted: dict[str, ServiceAssignment] = {}
        self.applied: list[RevisionPair] = []
        self.saved_highest: RevisionPair | None = None
        self.saved_lease: Grant | None = None
        self.reports: list[str] = []
        self.wires: dict[int, deque[wire.FromManager]] = {}
        self.peers: dict[int, ScriptedPeer] = {}
        self.broken_services: set[str] = set()
        self._lease_requested_at: dict[tuple[int, int], float] = {}
        self._granted = (-math.inf, 0.0)
        self._connection_count = 0
        self._dial_at: list[float] = []
        self._next = 0
        self.session = self._new_session()

    # --- actions of a test -- ------------------------------------------------------------------

    def start(self) -> None:
        self.run(self.session.on_tick(self.now_s))
        self.dial()

    def dial(self) -> None:
        """Connect to the next manager in turn."""
        manager = self.managers[self._next % len(self.managers)]
        self._next += 1
        self._connection_count += 1
        connection_id = self._connection_count
        self.wires[connection_id], self.peers[connection_id] = deque(), manager
        self.run(self.session.on_connected(connection_id, self.now_s))

    def deliver(self, connection_id: int, index: int = 0, *, keep: bool = False) -> None:
        """Deliver a queued message to the agent; with `keep`, it also stays in the queue."""
        queue = self.wires[connection_id]
        message = queue[index]
        if not keep:
            del queue[index]
        if isinstance(message, wire.Lease):
            sent_s = self._lease_requested_at[connection_id, message.number]
            self._granted = max(self._granted, (sent_s, message.lease_s))
        self.run(self.session.on_message(connection_id, message, self.now_s))

    def drop(self, connection_id: int, index: int = 0) -> None:
        del self.wires[connection_id][index]

    def cut(self, connection_id: int) -> None:
        self._hang_up(connection_id)
        self.run(self.session.on_closed(connection_id, self.now_s))

    def tick(self, seconds: float) -> None:
        """Advance the clock, and run the timers and reconnections that are due."""
        self.now_s += seconds
        self.run(self.session.on_tick(self.now_s))
        for due in [at for at in self._dial_at if at <= self.now_s]:
            self._dial_at.remove(due)
            self.dial()

    def publish(self) -> None:
        """Queue each manager's pending assignment changes for the agent."""
        for connection_id, manager in list(self.peers.items()):
            self.wires[connection_id].extend(manager.changes(connection_id))

    def restart(self) -> None:
        """Kill the agent and start it again: mounts and saved state stay."""
        for connection_id in list(self.wires):
            self._hang_up(connection_id)
        self._dial_at.clear()
        self.session = self._new_session()
        self.start()

    def run_without_faults(self, seconds: float = 120.0) -> None:
        """Simulate `seconds` of time in which every message is delivered."""
        for _ in range(int(seconds)):
            self.publish()
            while any(self.wires.values()):
                for connection_id in [
                    connection_id for connection_id, queue in self.wires.items() if queue
                ]:
                    if self.wires.get(connection_id):
                        self.deliver(connection_id)
            self.tick(1.0)

    def list_expired_files(self) -> list[str]:
        """Return the files that are still mounted although their lease has expired."""
        sent_s, node_s = self._granted
        return [
            file.target
            for service in self.mounted.values()
            for file in service.files
            if file.wipe_on_lease_loss
            and self.now_s >= sent_s + (node_s if file.lease_s is None else file.lease_s)
        ]

    # --- effects ---- ---------------------------------------------------------------------------

    def run(self, todo: list[effects.Effect]) -> None:
        for effect in todo:
            self._run_effect(effect)

    def _run_effect(self, effect: effects.Effect) -> None:  # noqa: C901, PLR0912  # one case each
        match effect:
            case effects.Send(connection_id, message):
                if isinstance(message, wire.LeaseRequest):
                    self._lease_requested_at[connection_id, message.number] = self.now_s
                if connection_id in self.wires:
                    self.wires[connection_id].extend(
                        self.peers[connection_id].receive(connection_id, message)
                    )
            case effects.Apply():
                self._apply(effect)
            case effects.WipeLapsed(services):
                for service in services:
                    self._keep_only(service)
            case effects.WipeAll():
                self.mounts, self.mounted = {}, {}
            case effects.SaveHighest(revision):
                self.saved_highest = revision
            case effects.SaveLease(granted):
                self.saved_lease = granted
            case effects.OpenSuccessor():
                self.dial()
            case effects.Close(connection_id):
                self._hang_up(connection_id)
            case effects.Reconnect(delay_s):
                self._dial_at.append(self.now_s + delay_s)
            case effects.Report(error):
                self.reports.append(error.code)
            case (
                effects.ReadLogs()
                | effects.StoreCertificate()
                | effects.StoreManagers()
                | effects.TakeServiceCertificate()
            ):
                pass

    def _apply(self, work: effects.Apply) -> None:
        assert self.saved_highest == work.revision, "applied before it was durable"
        self.applied.append(work.revision)
        old = self._read_mounted_values()
        dropped = tuple(self.mounted.keys() - {s.service_id for s in work.services})
        for service_id in dropped:
            del self.mounts[service_id], self.mounted[service_id]
        results = []
        for service in work.services:
            if service.name in self.broken_services:
                results.append(self._build_result(service.service_id, "broken"))
                continue
            with KEYS.opening() as open_value:
                values = {k: open_value(v).reveal() for k, v in work.values.items()} | old
            files = {f.target: values[version_key(f)] for f in service.files}
            self.mounts[service.service_id] = files
            self.mounted[service.service_id] = service
            results.append(self._build_result(service.service_id, ""))
        self.run(self.session.on_applied(work.revision, tuple(results), dropped, self.now_s))

    def _read_mounted_values(self) -> dict[VersionKey, bytes]:
        return {
            version_key(f): self.mounts[i][f.target]
            for i, service in self.mounted.items()
            for f in service.files
        }

    def _build_result(self, service_id: str, error: str) -> ServiceResult:
        mounted = self.mounted.get(service_id)
        files = mounted.files if mounted is not None else ()
        return ServiceResult(service_id, tuple(version_key(f) for f in files), error)

    def _keep_only(self, service: ServiceAssignment) -> None:
        if service.service_id not in self.mounts:
            return
        targets = {f.target for f in service.files}
        files = self.mounts[service.service_id]
        self.mounts[service.service_id] = {t: v for t, v in files.items() if t in targets}
        kept = tuple(f for f in self.mounted[service.service_id].files if f.target in targets)
        self.mounted[service.service_id] = msgspec.structs.replace(
            self.mounted[service.service_id], files=kept
        )

    def _hang_up(self, connection_id: int) -> None:
        self.wires.pop(connection_id, None)
        self.peers.pop(connection_id, None)

    def _new_session(self) -> Session:
        return Session(
            FACTS, self.saved_highest, self.mounted.values(), self.saved_lease, lambda: 0.5
        )


def build_expected_mounts(peer: ScriptedPeer) -> dict[str, dict[str, bytes]]:
    """Return the files, by service, that a node must have after applying `peer`'s assignment."""
    return {
        i: {f.target: make_version_value(version_key(f)) for f in service.files}
        for i, service in peer.services.items()
    }
