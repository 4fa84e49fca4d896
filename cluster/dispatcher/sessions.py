"""Agent sessions: the manager's side of one WebSocket to a node.

Two tasks serve a session. The *reader* handles the agent's messages (acks, lease requests, signing
requests). The *pusher* waits for a change that affects the node and delivers it. It writes
receipts, waits for a barrier, decides again from the view at that revision, and only then opens and
sends values. So all that is sent is authorised by the state after the request. Source: ADR 0006,
docs/explanation/sessions.md.

A third task sends the agent to the other managers when this one is cut off from the majority.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import msgspec
import structlog

from strongroom.cluster.control.rules.admission import check_not_replaced
from strongroom.cluster.control.rules.restored import is_copy
from strongroom.cluster.dispatcher.assignments import (
    Assigned,
    Assignments,
    Difference,
    assignments_of,
    difference,
    versions_of,
)
from strongroom.cluster.dispatcher.capacity import Capacity
from strongroom.cluster.dispatcher.confined_files import ConfinedFiles
from strongroom.cluster.dispatcher.damage import retained_assignments
from strongroom.cluster.dispatcher.engine_reports import EngineNote
from strongroom.cluster.dispatcher.full_mounts import FullMounts
from strongroom.cluster.dispatcher.health_notes import HealthNotes, Report
from strongroom.cluster.dispatcher.inventory import MAX_FILES, receive_inventory
from strongroom.cluster.dispatcher.kept_files import KeptFiles
from strongroom.cluster.dispatcher.link import Link
from strongroom.cluster.dispatcher.log_calls import LogCalls
from strongroom.cluster.dispatcher.lost_files import LostFiles
from strongroom.cluster.dispatcher.manifests import AgentAbilities, manifest_of, sealed_values
from strongroom.cluster.dispatcher.presence import Presence, managers_of
from strongroom.cluster.dispatcher.receipts import Receipts
from strongroom.cluster.dispatcher.rounds import Round, Rounds
from strongroom.cluster.dispatcher.signing import SigningAssignments
from strongroom.cluster.dispatcher.template_support import TemplateSupport
from strongroom.cluster.pki.csr import OldLeaf
from strongroom.cluster.pki.node_envelope import Recipient
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import (
    ClusterError,
    Conflict,
    Evicted,
    IntegrityError,
    NoQuorum,
    PermissionDenied,
    SessionExpired,
    TransactionTooLarge,
    Unavailable,
)
from strongroom.cluster.protocol.ids import (
    Incarnation,
    NodeId,
    Revision,
    SecretId,
    ServiceId,
    VersionNumber,
)
from strongroom.cluster.protocol.message_parts import split_manifest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.signing import has_policies
from strongroom.cluster.system import Clock, Entropy

if TYPE_CHECKING:
    from strongroom.cluster.control.operations.enrolment import Enrolment, ServiceCertificates


log = structlog.get_logger(__name__)

WIPE_TIMEOUT_S: Final = 2.0
"""How long an evicted agent may take to ack the Wipe before it is disconnected."""
HELLO_TIMEOUT_S: Final = 10.0
RENEWALS: Final = 4
"""Limit of certificate renewals in one session: each one adds an audit entry."""
RETRY_S: Final = 0.5
SUSPENDED_S: Final = 5.0
"""The pause after a delivery that needed a damaged record."""
DECISIONS: Final = 8
"""How often a delivery is decided again because records changed, before it pauses."""


@dataclass(frozen=True, slots=True)
class SessionParts:
    """What all sessions of a manager share."""

    store: SealedStore
    receipts: Receipts
    renewal: "Enrolment"
    certificates: "ServiceCertificates"
    presence: Presence
    clock: Clock
    entropy: Entropy
    manager_id: str
    assigned: Assigned = field(default_factory=Assigned)
    """Computed assignments, cached for all sessions."""
    templates: TemplateSupport = field(default_factory=TemplateSupport)
    signing: SigningAssignments = field(default_factory=SigningAssignments)


@dataclass(slots=True)
class AgentSession:
    """One agent's session, from Hello to the end of the connection."""

    parts: SessionParts
    node_id: NodeId
    link: Link
    address: str
    serial: str = ""
    """Of the certificate that the agent showed."""
    session_id: str = ""
    agent: tuple[object, ...] = ()
    """Distinguishes the agent's process from others; its boot id comes first."""
    engine: EngineNote = field(default_factory=EngineNote)
    checks_images: bool = False
    """Whether the agent enforces signing policies."""
    lost: LostFiles = field(init=False)
    """The node's files that a restored store did not deliver."""
    received: int = 0
    """The number of messages since the Hello; a new one shows that the agent is still there."""
    _probe: bool = False
    """Whether an ack of the next manifest means that two agents run with the node's identity."""
    _sent: dict[str, wire.ServiceAssignment] = field(default_factory=dict)
    _held: set[wire.VersionKey] = field(default_factory=set)
    _managers: wire.Managers | None = None
    """The managers' addresses that were sent last."""
    _renewing: frozenset[str] = frozenset()
    """The services whose certificates the agent was asked to renew early, until it does."""
    _is_from_other_incarnation: bool = False
    """Whether the services' certificates may be of an authority that this store does not have."""
    _own_serials: set[str] = field(default_factory=set)
    """Of the certificate that the agent showed, and of those issued in this session."""
    _renews_in: str = ""
    """The step of a rotation in which the agent was asked to renew the node's certificate."""
    _base: wire.RevisionPair | None = None
    _snapshot_due: bool = True
    _resyncs: int = 0
    """Number of Resyncs so far. A delivery that began before a Resync cannot answer it."""
    _recipient: Recipient = field(init=False)
    """The key that values are sealed to; chosen from the Hello."""
    _abilities: AgentAbilities = field(init=False)
    """What the agent can find out about ids on its node, by its Hello."""
    _capacity: Capacity = field(init=False)
    _rounds: Rounds = field(init=False)
    _confined_files: ConfinedFiles = field(default_factory=ConfinedFiles)
    _kept: KeptFiles = field(init=False)
    _full_mounts: FullMounts = field(init=False)
    _acked_revision: wire.RevisionPair | None = None
    _present: frozenset[str] | None = None
    """The services of the last acked manifest; tracked only while signing policies exist."""
    _wake: asyncio.Event = field(default_factory=asyncio.Event)
    _wiped: asyncio.Event = field(default_factory=asyncio.Event)
    _renewals: int = 0
    _is_message_wanted: bool = False
    _health: HealthNotes = field(init=False)
    _logs: LogCalls = field(default_factory=LogCalls)
    _manifest_due: bool = False
    """Whether receipts were written since the last manifest. The ack of the next closes those of
    versions that are not in it."""
    _settling: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held while an ack is written, which may close receipts that a decision depends on."""

    def __post_init__(self) -> None:
        self.lost = LostFiles(self.node_id)
        self._health = HealthNotes(self.parts.store, self.parts.clock, self.node_id)
        self._own_serials = {self.serial} if self.serial else set()

    def wake(self) -> None:
        """Signal that something about the node changed."""
        self._wake.set()

    def repeat(self, *, is_probe: bool = False) -> None:
        """Send all assignments again, so that the agent acks them.

        `is_probe`: another agent has opened a session as this node; an ack shows that both run.
        """
        self._snapshot_due, self._base = True, None
        self._probe |= is_probe
        self.wake()

    def request_message(self) -> None:
        """Have the agent send a lease request now; an older agent sends it when it is due."""
        self._is_message_wanted = wire.MAJORITY in self._abilities.capabilities
        self.wake()

    async def fetch_logs(
        self, service_id: ServiceId, tail: int, after_s: float | None
    ) -> wire.LogChunk:
        """Return lines of a service's output on the node. Raises Unavailable, SessionExpired."""
        return await self._logs.ask(self.link, service_id, tail, after_s)

    async def run(self) -> None:
        """Serve the session until the connection ends or the node is evicted."""
        hello = await self._open()
        try:
            async with self.parts.store.majority.required():
                await self.parts.presence.opened(self, hello)
            self.wake()
            async with asyncio.TaskGroup() as group:
                jobs = (self._read(), self._push(), self._report_majority())
                tasks = [group.create_task(job) for job in jobs]
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                for task in tasks:
                    task.cancel()
        except* (SessionExpired, Evicted) as group_error:
            log.info(
                "session.ended", session_id=self.session_id, reason=str(group_error.exceptions[0])
            )
        finally:
            self.parts.presence.closed(self)
            self._logs.end()

    async def _open(self) -> wire.Hello:
        try:
            hello = await asyncio.wait_for(self.link.receive(), HELLO_TIMEOUT_S)
        except TimeoutError:
            raise SessionExpired("the agent sent no hello in time") from None
        if not isinstance(hello, wire.Hello):
            raise PermissionDenied("a session starts with a hello")
        if wire.FORMAT not in hello.formats:
            await self.link.send(
                wire.Refusal(
                    "invalid_request",
                    f"this manager speaks format {wire.FORMAT}; upgrade the agent",
                )
            )
            raise SessionExpired
        if hello.highest is not None:
            # An agent must not get a state older than one it has seen.
            highest = _revision(hello.highest)
            self.parts.presence.note_incarnation(self.node_id, highest.incarnation)
            await self.parts.store.catch_up(highest)
            self._is_from_other_incarnation = highest.incarnation != self.parts.store.incarnation
        if is_copy(view := self.parts.store.view):
            self.lost = await receive_inventory(self.link, view, self.node_id, hello, MAX_FILES)
        self.session_id = self.parts.entropy.id()
        self._recipient = Recipient.choose(hello.envelope_keys, self.node_id, self.session_id)
        self._abilities, self._capacity = AgentAbilities.of(hello), Capacity.of(hello)
        self.checks_images = wire.SIGNED_IMAGES in hello.capabilities
        self._rounds = Rounds(self.node_id, self._capacity.accepts_parts)
        self._full_mounts = FullMounts.of(hello)
        cluster = self.parts.store.cluster
        managers = self._managers = managers_of(self.parts.store.view)
        await self.link.send(
            wire.Welcome(
                format=wire.FORMAT,
                session_id=self.session_id,
                manager_id=self.parts.manager_id,
                lease_s=cluster.lease_s,
                managers=managers.managers,
                join_addresses=managers.join_addresses,
                suite=self._recipient.suite,
                on_change_results=True,
                capabilities=(wire.PARTS, wire.ENGINE_REPORTS, wire.USE, wire.MAJORITY),
            )
        )
        hello = await self._receive_held(hello)
        # A number that another incarnation issued says nothing about the bytes.
        unissued = {wire.VersionKey(file.secret_id, file.version) for file in self.lost.unissued}
        self._held = set(hello.held) - unissued
        self._kept = KeptFiles(
            self.parts.store,
            self.parts.clock,
            self.node_id,
            self.session_id,
            self._abilities.capabilities,
            frozenset(() if wire.USE in hello.capabilities else self._held),
        )
        log.info("session.opened", session_id=self.session_id, node_id=self.node_id)
        return hello

    async def _receive_held(self, hello: wire.Hello) -> wire.Hello:
        """Return the Hello with the versions in the Held messages that continue it.

        Only assigned versions are taken, so that a node cannot fill the manager's memory.
        """
        if hello.held_parts <= 0:
            return hello
        store = self.parts.store
        assignments = assignments_of(store.view, self.node_id, self.parts.assigned)
        assigned = {key for one in assignments.values() for key in versions_of(one)}
        held = dict.fromkeys(hello.held)
        for _ in range(min(hello.held_parts, wire.MAX_HELD_PARTS)):
            try:
                part = await asyncio.wait_for(self.link.receive(), HELLO_TIMEOUT_S)
            except TimeoutError:
                raise SessionExpired("the agent did not complete its hello in time") from None
            if not isinstance(part, wire.Held):
                raise SessionExpired("the agent did not complete its hello")
            held |= dict.fromkeys(assigned.intersection(part.held))
        return msgspec.structs.replace(hello, held=tuple(held))

    async def _report_majority(self) -> None:
        """Tell the agent when the majority is lost or back.

        Ends a session that has delivered nothing yet, and that of an older agent, which tries
        another manager only after this one has refused it.
        """
        majority = self.parts.store.majority
        while True:
            await majority.wait_until_lost()
            if self._base is None or wire.MAJORITY not in self._abilities.capabilities:
                raise NoQuorum
            await self.link.send(wire.MajorityState(is_lost=True))
            await majority.wait_until_reached()
            await self.link.send(wire.MajorityState(is_lost=False))

    # --- reader ---

    async def _read(self) -> None:
        while True:
            message = await self.link.receive()
            self.received += 1
            self._require_own_certificate()
            match message:
                case wire.Ack() as ack:
                    with self.parts.store.view.suspensions.skip_if_damaged("acknowledgements"):
                        await self._acked(ack)
                case wire.Resync(held=held):
                    self._held = set(held)
                    self._snapshot_due = True
                    self._resyncs += 1
                    self.wake()
                case wire.SigningRequest(csr=csr):
                    await self._renew(csr)
                case wire.LeaseRequest(number=number):
                    await self._prolong(number)
                case wire.Hello() | wire.Held() | wire.Inventory():
                    raise SessionExpired("the agent sent a second hello")
                case (
                    wire.HealthReport()
                    | wire.OnChangeResult()
                    | wire.VolumeReport()
                    | wire.UseReport()
                    | wire.EngineReport() as report
                ):
                    self._note(report)
                case wire.ServiceSigningRequest() as asked:
                    await self._sign_service(asked)
                case wire.LogChunk() as chunk:
                    self._logs.take(chunk)

    def _note(self, report: Report | wire.EngineReport | wire.UseReport) -> None:
        if isinstance(report, wire.HealthReport):
            report = self._abilities.reported(report, self._sent)
        if isinstance(report, wire.EngineReport):
            self.engine.take(report)
        elif isinstance(report, wire.UseReport):
            self._kept.take(report)
            self.engine.take_programs(report)
        else:
            self._health.take(report)
        self.wake()

    async def _acked(self, ack: wire.Ack) -> None:
        if not (ack.services or ack.dropped):
            # An empty ack answers a Wipe; acks that were in transit before it name services.
            if not self._is_admitted():
                await self.parts.receipts.wiped(self.node_id)
            self._wiped.set()
        if self._probe and ack.revision == self._base:
            self._probe = False
            await self.parts.presence.record_rival(self)
        for result in ack.services:
            if (assignment := self._sent.get(result.service_id)) is not None:
                self._held |= versions_of(assignment).intersection(result.mounted)
        self._note_progress(ack)
        if self.parts.presence.is_contested(self.node_id):
            return
        async with self._settling:
            explained = self._abilities.acked(ack, self._sent)
            await self.parts.receipts.acknowledge(self.node_id, explained, self._sent, self._base)
        if ack.revision == self._base and self._confined_files.note_ack(self._sent):
            self.wake()
        if not has_policies(self.parts.store.view):
            self._present = None
        elif ack.revision == self._base:
            self._present = frozenset(self._sent)
            self.wake()  # a secret that the node has dropped no longer adds its policy

    def _note_progress(self, ack: wire.Ack) -> None:
        """Record that the agent has applied a manifest, and begin the next round after the last."""
        is_last = ack.revision == self._base
        if is_last or ack.revision != self._acked_revision:
            self.parts.presence.acks.note_ack(self.node_id, is_last=is_last)
        self._acked_revision = ack.revision
        if is_last:
            self._rounds.unacknowledged_bytes = 0
            if self._full_mounts.note(ack, self._sent) or self._rounds.has_more:
                self.wake()

    async def _renew(self, csr: bytes) -> None:
        self._renewals += 1
        if self._renewals > RENEWALS:
            raise SessionExpired("too many certificate renewals in one session")
        try:
            certificate = await self.parts.renewal.renew_node(self.node_id, csr, self._own_serials)
        except ClusterError as error:
            await self.link.send(wire.Refusal(error.code, error.message))
            return
        if self._own_serials:
            self._own_serials.add(OldLeaf.parse(certificate.chain[0]).serial)
        await self.link.send(certificate)

    async def _sign_service(self, asked: wire.ServiceSigningRequest) -> None:
        """Answer a request for a service's certificate; a refusal does not end the session."""
        certificate: wire.ServiceCertificate | wire.ServiceCertificateRefused
        try:
            certificate = await self.parts.certificates.issue(
                self.node_id, ServiceId(asked.service_id), asked.csr
            )
        except ClusterError as error:
            certificate = wire.ServiceCertificateRefused(asked.service_id, error.code)
        await self.link.send(certificate)
        if isinstance(certificate, wire.ServiceCertificate):
            # If the next step of a rotation has begun, the agent is asked again.
            self._renewing -= {asked.service_id}
            self.wake()

    async def _prolong(self, number: int) -> None:
        """Prolong the lease after a new barrier.

        So a manager without a quorum cannot prolong the lease of an evicted node.
        """
        try:
            await self.parts.store.barrier()
        except Unavailable:
            return
        self._require_own_certificate()
        if self._is_admitted():
            await self.link.send(wire.Lease(number, self.parts.store.cluster.lease_s))
        else:
            self.wake()  # the pusher orders the wipe

    # --- pusher ---

    async def _push(self) -> None:
        while True:
            await self._wake.wait()
            self._wake.clear()
            self._require_own_certificate()
            if self._is_message_wanted:
                self._is_message_wanted = False
                await self.link.send(wire.MajorityState(self.parts.store.majority.is_lost))
            try:
                await self._deliver()
                self.parts.store.view.suspensions.resume_deliveries(self.node_id)
                await self.parts.presence.lost.record(self.lost, self.session_id)
                await self._health.write()
                await self.engine.write(self.parts.store, self.node_id, self.session_id)
            except Evicted:
                await self._wipe()
                raise
            except (Unavailable, Conflict, PermissionDenied, TransactionTooLarge) as error:
                # Without a receipt nothing is issued; the agent keeps the files it has.
                log.warning(
                    "session.delivery_postponed", session_id=self.session_id, code=error.code
                )
                await asyncio.sleep(RETRY_S)
                self.wake()
            except IntegrityError as error:
                await self._suspend_deliveries(error)

    async def _suspend_deliveries(self, error: IntegrityError) -> None:
        """Wait for the next attempt. The session stays, to prolong leases and to order a wipe,
        unless another manager can deliver."""
        suspensions = self.parts.store.view.suspensions
        suspensions.suspend_deliveries(error, self.node_id)
        if suspensions.has_intact_peer:
            raise SessionExpired("this manager has a damaged record, and another one has none")
        with suppress(TimeoutError):
            async with asyncio.timeout(SUSPENDED_S):
                await self._wake.wait()
        self.wake()

    async def _deliver(self) -> None:
        for _ in range(DECISIONS):
            self._require_admitted()
            await self._tell_managers()
            with self.parts.store.view.suspensions.skip_if_damaged("early renewals"):
                await self._ask_renewals()
            if not await self._kept.settle(self.link):
                return
            if self._is_blocked():
                self.parts.presence.acks.note_ack(self.node_id, is_last=True)  # none is due
                return
            desired = self._plan_round(self._desired()).assignments
            plan = difference(self._sent, desired)
            if not (plan or self._snapshot_due or self._manifest_due):
                return
            assignments = tuple(desired.values()) if self._snapshot_due else plan.changed
            begun, resyncs = self.parts.store.moment(), self._resyncs
            self._manifest_due = True
            if self._needs_revision(plan, self.parts.store.view.revision):
                await self.parts.presence.advance_revision(self.node_id)
            await self.parts.receipts.ensure(self.node_id, assignments)
            async with self._settling:
                pass  # wait for a running ack here, so that the barrier below is still recent
            number = await self.parts.store.barrier(since=begun)
            if resyncs != self._resyncs:
                continue
            if await self._send_decided(number):
                return
        raise Unavailable("the records keep changing; the delivery is repeated")

    async def _tell_managers(self) -> None:
        """Send the managers' addresses if they changed: the agent needs them to fail over."""
        managers = managers_of(self.parts.store.view)
        if managers != self._managers:
            self._managers = managers
            await self.link.send(managers)

    async def _ask_renewals(self) -> None:
        """Ask the agent to renew what the rotation of an authority waits for, and after a restore
        the certificates of all its services.

        Agents of an earlier release renew by themselves, later.
        """
        late = self.parts.certificates.to_renew(self.node_id)
        new, self._renewing = late - self._renewing, late
        if self._is_from_other_incarnation:
            new |= self.parts.certificates.certified_on(self.node_id)
            self._is_from_other_incarnation = False
        step = self.parts.renewal.step_to_renew_in(self.node_id, self._own_serials)
        node, self._renews_in = step not in {"", self._renews_in}, step
        if (new or node) and self._abilities.renews_early:
            await self.link.send(wire.RenewEarly(tuple(sorted(new)), node))

    async def _send_decided(self, number: int) -> bool:
        """Decide again from the view after the barrier, and send.

        Returns False if a receipt is missing, or an ack that is being written may close one.
        Nothing awaits between the decision and the seal of the last value, so nothing can change in
        between.
        """
        if self._settling.locked() or self._is_blocked():
            return False
        self._require_admitted()
        whole = self._desired()
        desired, size_bytes = self._plan_round(whole)
        plan = difference(self._sent, desired)
        if len(plan.changed) > 1 and not self._snapshot_due:
            desired, plan = self._postpone_unissued(desired, plan)
        assignments = tuple(desired.values()) if self._snapshot_due else plan.changed
        if self.parts.receipts.missing(self.node_id, assignments):
            return False
        revision = self._pair(max(number, self.parts.store.view.revision))
        if self._needs_revision(plan, revision.number):
            return False
        needed = {key for assignment in assignments for key in versions_of(assignment)} - self._held
        messages = self._seal(sorted(needed, key=lambda key: (key.secret_id, key.version)))
        base = None if self._snapshot_due else self._base
        view, node_id = self.parts.store.view, self.node_id
        manifest = manifest_of(view, node_id, (base, revision), desired, plan, self._sent)
        if base != revision:  # else the agent ignores it
            self.parts.presence.acks.note_sent(self.node_id)
        self._rounds.unacknowledged_bytes += size_bytes
        self._sent, self._base = desired, revision
        self.lost.forget_released(desired)
        self._snapshot_due = self._manifest_due = False
        # The agent drops all other versions; if assigned again, they must be sent again.
        self._held &= {key for one in whole.values() for key in versions_of(one)}
        *parts, last = split_manifest(manifest) if self._capacity.accepts_parts else (manifest,)
        for message in (*messages, *parts):
            await self.link.send(message)
            self._require_admitted()  # an eviction stops a delivery between two messages
        await self.link.send(last)
        return True

    def _postpone_unissued(
        self, desired: dict[str, wire.ServiceAssignment], plan: Difference
    ) -> tuple[dict[str, wire.ServiceAssignment], Difference]:
        """Leave the services that lack a receipt to the next Delta, unless all do.

        They changed while the others' receipts were written. A node whose services keep changing
        would else receive nothing.
        """
        missing = self.parts.receipts.missing
        late = {one.service_id for one in plan.changed if missing(self.node_id, (one,))}
        if len(late) in {0, len(plan.changed)}:
            return desired, plan
        self.wake()
        now = {i: one for i, one in desired.items() if i not in late}
        now |= {i: self._sent[i] for i in late & self._sent.keys()}
        # The agent drops a version that only a postponed service refers to.
        self._held &= {key for one in now.values() for key in versions_of(one)}
        return now, difference(self._sent, now)

    def _needs_revision(self, plan: Difference, number: int) -> bool:
        """Return whether a Delta would have the revision of the last manifest, as a later round
        can. Agents take that for a repetition.
        """
        return bool(plan) and not self._snapshot_due and self._base == self._pair(number)

    def _plan_round(self, desired: Assignments) -> Round:
        sent = None if self._snapshot_due else self._sent
        return self._rounds.plan(self.parts.store.view, desired, sent, self._held)

    def _desired(self) -> dict[str, wire.ServiceAssignment]:
        view = self.parts.store.view
        sent = {} if self._snapshot_due else self._sent
        retained = retained_assignments(view, self.node_id, sent)
        if retained and view.suspensions.has_intact_peer:
            raise IntegrityError("a service of the node needs a damaged record")
        assigned = assignments_of(view, self.node_id, self.parts.assigned, without=retained)
        assigned = self._confined_files.withhold(view, self.node_id, assigned)
        retained |= self._kept.placeholders(view)
        if retained or has_policies(view):
            assigned, retained = self._with_policies(assigned), self._with_policies(retained)
        assigned = self.lost.policies.enforce(view, assigned)
        adapted = self._abilities.assigned(assigned, self.parts.store.cluster.service_ids)
        capabilities = self._abilities.capabilities
        adapted = self.parts.templates.refuse_unsupported(self.parts.store, adapted, capabilities)
        adapted = self._full_mounts.refuse(adapted)
        desired = self._capacity.refuse_excess(view, self.node_id, adapted, self._held) | retained
        if not self.lost.files:
            return desired
        return self.lost.protect(self.lost.select_retained(view, self._assigned()), desired)

    def _is_blocked(self) -> bool:
        """Return whether the node receives no manifest, because it would lose a retained file."""
        view = self.parts.store.view
        return bool(self.lost.files) and self.lost.blocks_manifests(view, self._assigned())

    def _assigned(self) -> Assignments:
        """Return the node's assignments that no damage affects, before they are adapted to it."""
        view = self.parts.store.view
        damaged = retained_assignments(view, self.node_id, self._sent)
        return assignments_of(view, self.node_id, self.parts.assigned, without=damaged)

    def _with_policies(
        self, assignments: dict[str, wire.ServiceAssignment]
    ) -> dict[str, wire.ServiceAssignment]:
        return self.parts.signing.enforce(
            self.parts.store.view,
            self.node_id,
            assignments,
            checks_images=self.checks_images,
            present=self._present,
        )

    def _seal(self, needed: Iterable[wire.VersionKey]) -> list[wire.Values]:
        def open_value(key: wire.VersionKey) -> SecretBytes:
            return self.parts.store.open_value(SecretId(key.secret_id), VersionNumber(key.version))

        return sealed_values(needed, open_value, self._recipient, self.parts.entropy)

    def _pair(self, number: int) -> wire.RevisionPair:
        incarnation = self.parts.store.incarnation
        return wire.RevisionPair(incarnation.counter, incarnation.unique, number)

    def _require_admitted(self) -> None:
        if not self._is_admitted():
            raise Evicted
        self._require_own_certificate()

    def _require_own_certificate(self) -> None:
        node = self.parts.store.view.nodes.get(self.node_id)
        if node is not None and node.record.revoked_at is None:
            check_not_replaced(node.record, self._own_serials)

    def _is_admitted(self) -> bool:
        node = self.parts.store.view.nodes.get(self.node_id)
        return node is not None and node.record.revoked_at is None

    async def _wipe(self) -> None:
        """Order the wipe, and wait up to `WIPE_TIMEOUT_S` for the agent's ack."""
        self._wiped.clear()
        try:
            async with asyncio.timeout(WIPE_TIMEOUT_S):
                await self.link.send(wire.Wipe("evicted"))
                await self._wiped.wait()
        except (TimeoutError, SessionExpired):
            log.warning("session.wipe_not_confirmed", node_id=self.node_id)


def _revision(pair: wire.RevisionPair) -> Revision:
    return Revision(Incarnation(pair.counter, pair.unique), pair.number)
