"""Issues one value to a node that requests it with its certificate (`POST /v1/issue`).

A session pushes all of a node's files. This route lets a client with the node's private key fetch a
single file, but only a file that is assigned to the node. So it reveals nothing more
than the session would. The steps are the same as in `sessions`: write a receipt, wait until
the view is up to date, and check the assignment again. The value is encrypted to the client's
public key.

A forbidden secret and a nonexistent secret get the same response, so a node cannot learn which
secrets exist. This route refuses services with a signing policy, because no container image can be
checked here.
"""

from dataclasses import dataclass, field

import msgspec

from strongroom.cluster.control.rules.delivery import delivery
from strongroom.cluster.dispatcher.assignments import Assigned, assignments_of
from strongroom.cluster.dispatcher.lost_reports import LostReports
from strongroom.cluster.dispatcher.manifests import sealed_values
from strongroom.cluster.dispatcher.receipts import Receipts
from strongroom.cluster.dispatcher.sessions import DECISIONS
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.node_envelope import Recipient
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied, Reason, Unavailable
from strongroom.cluster.protocol.ids import NodeId, SecretId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import ServiceAssignment
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.view import View


@dataclass(frozen=True, slots=True)
class Issued:
    """The value of one secret version, encrypted for the node that requested it."""

    version: VersionNumber
    values: wire.Values


@dataclass(frozen=True, slots=True)
class Issue:
    """Serves a node's requests for single values, outside its session."""

    store: SealedStore
    receipts: Receipts
    entropy: Entropy
    lost: LostReports
    _assigned: Assigned = field(default_factory=Assigned)
    """A cache of the services' assignments, which every request for a value needs twice."""

    async def issue(
        self, node_id: NodeId, service: str, secret: str, recipient: Recipient, address: str = ""
    ) -> Issued:
        """Return the value of `secret` for `service` on a node, encrypted to `recipient`.

        The value is that of the version assigned to the node. Raises PermissionDenied unless the
        service runs on the node and has that secret. Raises Unavailable if the receipt cannot be
        written.
        """
        for _ in range(DECISIONS):
            begun = self.store.moment()
            try:
                assignment = self._find_assignment(node_id, service, secret)
            except PermissionDenied:
                await self.store.barrier()  # another manager may have just assigned it
                assignment = self._find_assignment(node_id, service, secret)
            await self.receipts.ensure(node_id, (assignment,), address)
            await self.store.barrier(since=begun)
            assignment = self._find_assignment(node_id, service, secret)
            # After a rotation in the meantime, the version assigned now has no receipt yet.
            if not self.receipts.missing(node_id, (assignment,)):
                (file,) = assignment.files
                key = wire.VersionKey(file.secret_id, file.version)
                (values,) = sealed_values((key,), self._open_value, recipient, self.entropy)
                return Issued(VersionNumber(file.version), values)
        raise Unavailable("the records keep changing; try again")

    def _open_value(self, key: wire.VersionKey) -> SecretBytes:
        return self.store.open_value(SecretId(key.secret_id), VersionNumber(key.version))

    def _find_assignment(self, node_id: NodeId, service: str, secret: str) -> ServiceAssignment:
        """Return the service's assignment narrowed to the one file asked for."""
        view = self.store.view
        lost_policies = {policy.service for policy in self.lost.list_policies(node_id)}
        caller = delivery.AgentFacts(checks_images=False, lost_policies=lost_policies)
        refusals = delivery.find_refusals(view, delivery.Path.ISSUE, node_id, caller)
        # This one refusal is explained: the service is on the node, and its files are in a volume.
        for service_id, refusal in refusals.items():
            if refusal.is_for_signing and _has_name(view, service_id, service):
                raise PermissionDenied(refusal.reason, reason=Reason.SIGNING_POLICY)
        skipped = (
            {*refusals, *_list_other_services(view, node_id, service)} if view.faults else refusals
        )
        for assignment in assignments_of(view, node_id, self._assigned, skipped).values():
            if assignment.name == service:
                # A secret comes before a config of the same name.
                for file in sorted(assignment.files, key=lambda file: file.config):
                    if secret in {file.name, file.target}:
                        if file.template is not None:
                            raise InvalidRequest(f"{secret} is rendered on the node; read its file")
                        return msgspec.structs.replace(assignment, files=(file,))
        raise PermissionDenied


def _list_other_services(view: View, node_id: NodeId, name: str) -> set[str]:
    """Return the ids of all services on the node except the one called `name`.

    When the node requests a value for `name`, these other services are not read. So a damaged
    record of an unrelated service cannot make the request fail.
    """
    service_ids: set[str] = {task.service_id for task in delivery.running_tasks(view, node_id)}
    named = {service_id for service_id in service_ids if _has_name(view, service_id, name)}
    return service_ids - named if named else set()


def _has_name(view: View, service_id: str, name: str) -> bool:
    stored = view.services.get_intact(service_id)
    return stored is not None and stored.record.name == name
