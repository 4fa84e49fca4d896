"""Builds what a node is sent: manifests, adapted to older agents, and sealed values.

A manifest has the ids of the requests that caused its changes. They are for the node's log, so that
a request can be found there and in the audit. They are computed when a manifest is sent, not
stored: a task that a rollout holds gets a request's id when the change is released to it. A change
is new if it was not sent in this session, or, for the first manifest, is not in the node's last
report. No decision may depend on an id. Source: ADR 0017.

An agent of 0.1.0 would write a template's text into the service's file, so it gets no service with
a template. And it runs each command under the uid and gid it receives, even if they belong to an
account of the node. For a service with ids outside the cluster's range it gets the files but no
commands. Its `exec` health check is replaced by one that always succeeds, because a rollout waits
for the result. Newer agents check the ids themselves.

Between the store's seal and the node's envelope, values are in plaintext only here. The caller has
decided what may be sent; nothing here awaits, so that decision still holds. Source: ADR 0012.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, Self

import msgspec

from strongroom.cluster.dispatcher.assignments import Assignments, Difference
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.node_envelope import Recipient
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.service_ids import IdRange
from strongroom.cluster.protocol.wire import (
    DEFERRED,
    NOT_ASKED,
    REQUEST_IDS,
    Ack,
    Delta,
    HealthCheck,
    HealthReport,
    Hello,
    RevisionPair,
    ServiceAssignment,
    Snapshot,
    VersionKey,
)
from strongroom.cluster.store.records.services import task_id
from strongroom.cluster.store.view import View

_NO_ID: Final = -1
"""A uid that every agent refuses."""
_ALWAYS_HEALTHY: Final = ("true",)
_NO_ACCOUNTS: Final = "this agent cannot run a service as an account of the node; upgrade the agent"
_NO_TEMPLATES: Final = "this agent cannot render the service's templates; upgrade the agent"
_FOLLOWS: Final = "its assignment follows"
_NO_CHECK: Final = (
    f"{NOT_ASKED}its uid or gid is outside the range for services, and this agent cannot check "
    "who uses it; upgrade the agent"
)
OpenFromStore = Callable[[VersionKey], SecretBytes]
_Opened = list[tuple[VersionKey, SecretBytes]]


@dataclass(frozen=True, slots=True)
class _Known:
    """What a node is known to have of a service."""

    spec_number: int | None = None
    """None: not known to have applied any spec."""
    versions: frozenset[VersionKey] = frozenset()
    targets: Mapping[str, VersionKey] = field(default_factory=dict)
    """The version in each file, where known."""

    def lacks(self, target: str, key: VersionKey, primary: int) -> bool:
        """Return whether a file is new to the node.

        It is if its version is new, or is the primary again after a rollback.
        """
        if key not in self.versions:
            return True
        was = self.targets.get(target, key)
        return was != key and was.secret_id == key.secret_id and key.version == primary


_NOTHING = _Known()


def manifest_of(
    view: View,
    node_id: NodeId,
    revisions: tuple[RevisionPair | None, RevisionPair],
    desired: Assignments,
    plan: Difference,
    sent: Assignments,
) -> Snapshot | Delta:
    """Return a Snapshot of `desired`, or a Delta with the changes in `plan` since `sent`.

    `revisions`: that of `sent`, or None for a Snapshot; then the present one.
    """
    base, revision = revisions
    if base is None:
        services = tuple(desired[key] for key in sorted(desired))
        return Snapshot(revision, services, _request_ids(view, node_id, services, {}))
    request_ids = _request_ids(view, node_id, plan.changed, sent)
    return Delta(base, revision, plan.changed, plan.removed, request_ids)


def _request_ids(
    view: View, node_id: NodeId, assignments: Iterable[ServiceAssignment], sent: Assignments
) -> tuple[str, ...]:
    """Return the ids of the requests that made `assignments` new, up to `REQUEST_IDS`."""
    found = dict.fromkeys(
        request_id
        for assignment in assignments
        for request_id in _requests_of(view, assignment, _known(view, node_id, assignment, sent))
        if request_id
    )
    return tuple(islice(found, REQUEST_IDS))


def _requests_of(view: View, assignment: ServiceAssignment, known: _Known) -> Iterator[str]:
    service = view.services.get(assignment.service_id)
    number = assignment.spec_number
    # The record's request made the latest spec, not an older one that a rollout keeps.
    if service is not None and service.record.spec_number == number != known.spec_number:
        yield service.record.request_id
    for file in assignment.files:
        source = view.source(SecretId(file.secret_id))
        if source is None:
            continue
        record, key = source.record, VersionKey(file.secret_id, file.version)
        if known.lacks(file.target, key, record.primary.number):
            yield from (one.request_id for one in record.versions if one.number == file.version)


def _known(view: View, node_id: NodeId, assignment: ServiceAssignment, sent: Assignments) -> _Known:
    before = sent.get(assignment.service_id)
    if before is not None:
        targets = {file.target: VersionKey(file.secret_id, file.version) for file in before.files}
        return _Known(before.spec_number, frozenset(targets.values()), targets)
    task = task_id(ServiceId(assignment.service_id), node_id)
    placed, stored = view.tasks.get(task), view.task_statuses.get_intact(task)
    if placed is None or stored is None or stored.record.at < placed.record.created_at:
        return _NOTHING  # the status is that of an earlier task on this node
    status = stored.record
    mounted = frozenset(VersionKey(one.secret_id, one.version) for one in status.mounted)
    # After a failure the status has the number of the requested spec, not of an applied one.
    return _Known(None if status.error else status.spec_number, mounted)


@dataclass(frozen=True, slots=True)
class AgentAbilities:
    """What an agent can do, by its Hello."""

    is_blind: bool
    """Whether it cannot check ids although they take effect on its mounts."""
    renders: bool
    """Whether it renders templates."""
    renews_early: bool = False
    """Whether it renews services' certificates when a manager asks."""
    capabilities: frozenset[str] = frozenset()

    @classmethod
    def of(cls, hello: Hello) -> Self:
        """Return the abilities that an agent declares in its Hello."""
        is_blind = hello.mounts != "given" and not hello.knows_ids
        return cls(is_blind, hello.renders, hello.renews_early, frozenset(hello.capabilities))

    def assigned(
        self, assignments: dict[str, ServiceAssignment], allowed: IdRange
    ) -> dict[str, ServiceAssignment]:
        """Return the assignments in a form that is safe for this agent."""
        if not self.renders:
            assignments = {i: _without_templates(one) for i, one in assignments.items()}
        if not self.is_blind:
            return assignments
        return {i: _safe_assignment(service, allowed) for i, service in assignments.items()}

    def acked(self, ack: Ack, sent: Mapping[str, ServiceAssignment]) -> Ack:
        """Return the ack, with the reason for each service that the agent was made to refuse, and
        without the services that were deferred: they have not failed, nor have kept ones.
        """
        refused = {
            i: service.fault or _NO_ACCOUNTS for i, service in sent.items() if service.uid == _NO_ID
        }
        refused |= {one.service_id: "" for one in ack.services if one.spec_number == wire.KEPT}
        results = tuple(
            msgspec.structs.replace(one, error=refused.get(one.service_id, one.error))
            for one in ack.services
            if one.spec_number != DEFERRED
        )
        return msgspec.structs.replace(ack, services=results)

    def reported(self, report: HealthReport, sent: Mapping[str, ServiceAssignment]) -> HealthReport:
        """Return the report, with a note if the service's own check was not sent."""
        service = sent.get(report.service_id)
        check = service.health if service is not None and self.is_blind else None
        if check is None or not report.healthy or check.command != _ALWAYS_HEALTHY:
            return report
        return msgspec.structs.replace(report, detail=_NO_CHECK)


def placeholder(service: ServiceAssignment, reason: str) -> ServiceAssignment:
    """Return a short assignment that agents of all releases refuse, so that its files stay."""
    is_replaced_check = service.health is not None and service.health.command == _ALWAYS_HEALTHY
    return ServiceAssignment(
        service_id=service.service_id,
        name=service.name,
        uid=_NO_ID,
        gid=service.gid,
        spec_number=service.spec_number,
        files=(),
        health=service.health if is_replaced_check else None,  # for `AgentAbilities.reported`
        certificate=service.certificate,
        fault=reason,
        signing=service.signing,
        account=service.account if service.spec_number == wire.KEPT else "",
        kept=service.kept,
    )


def deferred(service: ServiceAssignment) -> ServiceAssignment:
    """Return the placeholder of a service whose assignment follows in a later Delta."""
    return msgspec.structs.replace(placeholder(service, _FOLLOWS), spec_number=DEFERRED)


def _without_templates(service: ServiceAssignment) -> ServiceAssignment:
    if all(file.template is None for file in service.files):
        return service
    return placeholder(service, _NO_TEMPLATES)


def _safe_assignment(service: ServiceAssignment, allowed: IdRange) -> ServiceAssignment:
    if service.account:
        return msgspec.structs.replace(service, uid=_NO_ID)
    if service.uid in allowed and service.gid in allowed:
        return service
    return msgspec.structs.replace(
        service, on_change_command=(), health=_safe_check(service.health)
    )


def _safe_check(check: HealthCheck | None) -> HealthCheck | None:
    if check is None or check.kind != "exec":
        return check
    return msgspec.structs.replace(check, command=_ALWAYS_HEALTHY)


def sealed_values(
    keys: Iterable[VersionKey],
    open_value: OpenFromStore,
    recipient: Recipient,
    entropy: Entropy,
) -> list[wire.Values]:
    """Return messages with the values of `keys`, each within the size limit."""
    messages = []
    for opened in _portions(keys, open_value):
        messages.append(recipient.seal(opened, entropy))
        for _, value in opened:
            value.wipe()
    return messages


def _portions(keys: Iterable[VersionKey], open_value: OpenFromStore) -> Iterator[_Opened]:
    """Yield opened values in portions that fit into one message."""
    portion: _Opened = []
    size = 0
    for key in keys:
        value = open_value(key)
        if portion and size + len(value) > wire.VALUES_PER_MESSAGE_BYTES:
            yield portion
            portion, size = [], 0
        portion.append((key, value))
        size += len(value)
    if portion:
        yield portion
