"""Resolves the ids in the audit entries of deliveries and nodes to names.

A delivery's entry has the ids of the node and of the secrets and configs that were sent. Since
store format 3, it has their names too. For an older entry, the names are looked up in the store. A
removed object's name is taken from the receipts.

The names need no access check: anyone who may read the audit log may also see every object.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache

from strongroom.cluster.control.policy import Action
from strongroom.cluster.protocol.api.audit import AuditDelivery
from strongroom.cluster.protocol.errors import IntegrityError
from strongroom.cluster.protocol.ids import SecretId, is_id
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.view import View


@dataclass(frozen=True, slots=True)
class Delivery:
    """The secret and config versions that were sent to a node, according to an audit entry.

    A name that can no longer be found is an empty string.
    """

    node: str
    resources: tuple[str, ...]
    """The delivered objects as `secret/NAME` or `config/NAME`, in the same order as `keys`."""
    keys: tuple[str, ...]
    """The delivered versions, each as `ID/VERSION`."""

    def to_response(self) -> AuditDelivery:
        """Return the delivery in the API's format."""
        parts = (key.partition("/") for key in self.keys)
        return {
            "node": self.node,
            "objects": [
                {"resource": resource, "id": secret_id, "version": int(version)}
                for resource, (secret_id, _, version) in zip(self.resources, parts, strict=True)
            ],
        }


class DeliveryNames:
    """Looks up node, secret and config names by id, and caches them for one request."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._node = cache(_unless_damaged(self._find_node))
        self._resource = cache(_unless_damaged(self._find_resource))

    def delivery_of(self, entry: AuditEntry) -> Delivery | None:
        """Return what an audit entry says was sent to a node, or None for other kinds of entry."""
        if entry.action != Action.SECRET_ISSUE or not entry.allowed:
            return None
        keys = tuple(entry.detail.split())
        if entry.delivered:
            return Delivery(entry.node, entry.delivered, keys)
        resources = tuple(self._resource(key.partition("/")[0]) for key in keys)
        return Delivery(self._node(entry.caller.rpartition("/")[2]), resources, keys)

    def node_of(self, entry: AuditEntry) -> str:
        """Return the name of the node that an entry's caller or resource has by id, or ""."""
        for text in (entry.caller, entry.resource):
            kind, _, node_id = text.rpartition("/")
            if kind.rpartition("/")[2] == Kind.NODE and is_id(node_id):
                changed = (change.object.partition("/") for change in entry.changes)
                own = next((name for of, _, name in changed if of == Kind.NODE), "")
                return own or self._node(node_id)
        return ""

    def _find_node(self, node_id: str) -> str:
        if (stored := self._view.nodes.get(node_id)) is not None:
            return stored.record.name
        receipts = self._view.scan_receipts("node", node_id)
        return receipts[0].node_name if receipts else ""

    def _find_resource(self, secret_id: str) -> str:
        if (stored := self._view.source(SecretId(secret_id))) is not None:
            return f"{stored.record.kind}/{stored.record.name}"
        receipts = self._view.scan_receipts("secret", secret_id)
        if not receipts:
            return ""
        receipt = receipts[0]
        return f"{Kind.CONFIG if receipt.config else Kind.SECRET}/{receipt.secret_name}"


def _unless_damaged(find: Callable[[str], str]) -> Callable[[str], str]:
    """Wrap a lookup so that it returns "" for a damaged record.

    The audit log must stay readable, because it is needed to repair a damaged store.
    """

    def find_or_empty(record_id: str) -> str:
        try:
            return find(record_id)
        except IntegrityError:
            return ""

    return find_or_empty
