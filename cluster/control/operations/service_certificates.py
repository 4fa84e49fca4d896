"""Issues certificates for the services that run on a node, at the node's request.

A service's private key is generated on the node and stays there. Only the public key is taken from
the request; every name in the certificate comes from the service's record.

The certificate's serial number is written to the audit log before the certificate is sent. The
write fails if the node, the task or the service has changed. So a manager with outdated data cannot
issue a certificate for a removed task. Source:
docs/design/adr/0007-ca-and-join-tokens.md#how-a-certificate-is-issued.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from strongroom.cluster.control import issuing
from strongroom.cluster.control.policy import Action, Principal, Resource, Role, authorize
from strongroom.cluster.control.requests import (
    Requests,
)
from strongroom.cluster.control.rules.delivery.delivery import AgentFacts, Path, find_refusals
from strongroom.cluster.control.rules.identity import authorities
from strongroom.cluster.pki.ca import LEAF_BACKDATE
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.identity import Kind as IdentityKind
from strongroom.cluster.protocol.identity import SpiffeId
from strongroom.cluster.protocol.ids import NodeId, ServiceId, TaskId
from strongroom.cluster.protocol.wire import ServiceCertificate
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.services import ServiceRecord, TaskRecord, TaskState, task_id
from strongroom.cluster.store.steps import Replace, Require, Step, Write
from strongroom.cluster.store.view import Stored, View

PER_LIFE: Final = 20
"""The maximum number of certificates that a task can get within one certificate lifetime.

A task normally needs two per lifetime, and another whenever its agent starts. The limit protects
the audit log, which gets an entry for each certificate.
"""
_LONGEST_COUNT_S: Final = 3_600.0
"""A certificate counts towards `PER_LIFE` for at most this long, whatever its lifetime.

Otherwise a week's ordinary boots could reach the limit. After a boot, a service gets none of its
files until it has a certificate.
"""


class ServiceCertificates:
    """Issues certificates for services."""

    def __init__(self, requests: Requests, issuer: issuing.Issuer) -> None:
        self._requests = requests
        self._issuer = issuer
        self._issued_at_s: dict[TaskId, tuple[float, ...]] = {}
        """For each task, the times at which its last `PER_LIFE` certificates were issued."""
        self._counted_ttl_s = 0.0
        """The lifetime of service certificates when the rate limit was last checked.

        A new lifetime resets the counts, because it changes how many renewals are normal.
        """

    async def issue(
        self,
        node_id: NodeId,
        service_id: ServiceId,
        csr: bytes,
        agent: AgentFacts | None = None,
        address: str = "",
    ) -> ServiceCertificate:
        """Issue a certificate for a service on a node, and record that in the audit log.

        `csr` is the signing request, in DER. `agent` says what the node's agent supports. Raises:

        - PermissionDenied if the node is not entitled to this certificate. The message does not say
          why.
        - InvalidRequest if `csr` is invalid.
        - TooManyRequests if the task has reached its rate limit.
        - Unavailable if the audit entry cannot be written.
        """
        request, agent = issuing.Request.of(csr), agent or AgentFacts(checks_images=False)
        store = self._requests.store
        identity = SpiffeId(
            issuing.get_cluster(store.view).trust_domain, IdentityKind.NODE, node_id
        )
        principal = Principal(identity, str(identity), Role.NODE, address=address)
        try:
            service, _ = _require_placement(store.view, node_id, service_id, agent)
            task = task_id(service_id, node_id)
            self._check_rate(store.view, task)
            issued, anchors = await self._issue_and_audit(
                principal, node_id, service_id, request, agent
            )
            # Failed attempts do not count: nodes repeat their request while the store is read-only.
            now_s = self._requests.clock.monotonic_s()
            self._issued_at_s[task] = (*self._issued_at_s.get(task, ()), now_s)[-PER_LIFE:]
        except errors.PermissionDenied:
            resource = Resource(Kind.SERVICE.value)
            self._requests.note_refusal(principal, Action.SERVICE_CERTIFICATE, resource)
            raise
        life_s = issued.not_after_s - self._requests.clock.now_s()
        return ServiceCertificate(service.id, issued.chain, anchors, life_s)

    def would_fit(self, node_time_s: float, share: float) -> bool:
        """Return whether a node whose clock shows `node_time_s` could use a new certificate.

        By that clock, the certificate must be valid already, and must not be too old. `share` is
        the maximum age, as a fraction of the certificate's lifetime.
        """
        age_s = node_time_s - self._requests.clock.now_s()
        life_s = issuing.get_cluster(self._requests.store.view).service_ttl_s
        return -LEAF_BACKDATE.total_seconds() <= age_s <= share * life_s

    def to_renew(self, node_id: NodeId) -> frozenset[ServiceId]:
        """Return the node's services that must renew their certificates for a CA rotation."""
        return authorities.services_to_renew(self._requests.store.view, node_id)

    def certified_on(self, node_id: NodeId) -> frozenset[ServiceId]:
        """Return the services on a node that have a certificate."""
        return authorities.certified_services(self._requests.store.view, node_id)

    async def _issue_and_audit(
        self,
        principal: Principal,
        node_id: NodeId,
        service_id: ServiceId,
        request: issuing.Request,
        agent: AgentFacts,
    ) -> tuple[issuing.Issued, tuple[bytes, ...]]:
        """Issue a service certificate, and write its serial number to the audit log.

        Returns the certificate and the CA certificates that services should trust.
        """
        issued: issuing.Issued | None = None
        anchors: tuple[bytes, ...] = ()

        def write(view: View) -> Write:
            nonlocal issued, anchors
            service, steps = _require_placement(view, node_id, service_id, agent)
            anchors = issuing.workload_anchors(view)
            if not anchors:
                raise errors.Conflict(
                    "the cluster has no workload authority for services' certificates"
                )
            resource = Resource(Kind.SERVICE.value, service.name, owner=node_id)
            now = self._requests.clock.now()
            entry = authorize(principal, Action.SERVICE_CERTIFICATE, resource, now)
            issued = self._issuer.service(view, service.name, request)
            entry = msgspec.structs.replace(entry, detail=_detail(issued))
            return Write((*steps, Require(issued.signer)), (entry,))

        await self._requests.store.update(write)
        if issued is None:
            raise errors.Unavailable("the certificate was not issued; try again")
        return issued, anchors

    def _check_rate(self, view: View, task: TaskId) -> None:
        """Raise TooManyRequests if the task was issued far more certificates than it needs.

        The counts of removed tasks are discarded, to limit memory use.
        """
        for gone in [known for known in self._issued_at_s if view.tasks.get(known) is None]:
            del self._issued_at_s[gone]
        ttl_s = issuing.get_cluster(view).service_ttl_s
        if ttl_s != self._counted_ttl_s:
            # The ordinary renewals of a short lifetime would use up the limit of a long one.
            self._issued_at_s, self._counted_ttl_s = {}, ttl_s
        since_s = self._requests.clock.monotonic_s() - min(ttl_s, _LONGEST_COUNT_S)
        if sum(at > since_s for at in self._issued_at_s.get(task, ())) >= PER_LIFE:
            raise errors.TooManyRequests(
                "this service got too many certificates lately; try again later"
            )


def _require_placement(
    view: View, node_id: NodeId, service_id: ServiceId, agent: AgentFacts
) -> tuple[ServiceRecord, Iterable[Step]]:
    """Raise PermissionDenied unless a service runs on a node and may get a certificate there.

    Returns the service's record, and store operations to commit with the certificate. They abort
    the transaction if the service, node or task changes after this check.
    """
    node = view.nodes.get(node_id)
    task = view.tasks.get(task_id(service_id, node_id))
    service = view.services.get(service_id)
    if node is None or task is None or service is None:
        raise errors.PermissionDenied
    if task.record.state is not TaskState.RUNNING or not service.record.spec.certificate:
        raise errors.PermissionDenied
    if find_refusals(view, Path.CERTIFICATE, node_id, agent, [task.record]):
        raise errors.PermissionDenied
    return service.record, (Require(node), _renewal_step(view, task), Require(service))


def _renewal_step(view: View, task: Stored[TaskRecord]) -> Step:
    """Return the store operation that guards `task` while its certificate is issued.

    It aborts the transaction if the task has changed. During a rotation of the workload CA, it also
    marks the task's certificate as renewed.
    """
    mark = authorities.step_mark(view, authorities.WORKLOAD)
    if not mark or task.record.renewed_in == mark:
        return Require(task)
    return Replace(task, msgspec.structs.replace(task.record, renewed_in=mark))


def _detail(issued: issuing.Issued) -> str:
    return f"serial {issued.serial} until {issued.not_after_s:.0f}"
