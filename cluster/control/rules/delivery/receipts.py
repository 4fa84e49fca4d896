"""Looks up receipts, which show which nodes may have which secret versions. Pure.

After a delivery, the node reports when it writes the file and when it deletes the file. These times
are shown to operators. A reported deletion never removes the receipt, because a compromised node
can lie. Source: docs/design/internals.md#receipts-and-barriers.
"""

from typing import Final

from strongroom.cluster.control.policy import Principal, in_reach
from strongroom.cluster.control.rules.recovery.restored import REPORTED
from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol import ids, read_once
from strongroom.cluster.protocol.api.copied import copy_fields
from strongroom.cluster.protocol.api.exposure import Receipt
from strongroom.cluster.protocol.api.services import Volume
from strongroom.cluster.protocol.errors import IntegrityError, NodeNotFound, SecretNotFound
from strongroom.cluster.store.records import secrets
from strongroom.cluster.store.records.deliveries import ReceiptRecord
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NodeState, name_id
from strongroom.cluster.store.records.services import task_id
from strongroom.cluster.store.view import View

# Receipts show who may have had a secret, so they outlive nodes and services. They are removed some
# time after their version left the secret's record (the secret was removed, or the value destroyed
# long ago). Otherwise a secret that rotates every hour would fill the store.

RECEIPT_RETENTION_S: Final = 90 * 86_400.0
"""How long a receipt is retained after the delivered version is gone from the store.

A version disappears when its secret is removed. It also disappears long after its value was
destroyed.
"""

LIVE: Final = frozenset({secrets.VersionState.PRIMARY, secrets.VersionState.ACTIVE})
"""States in which a version is in use, so that a leaked value still works."""

DESTROYED: Final = "destroyed"
REMOVED: Final = "removed"
"""The state shown for a version or node that is gone from the store.

For a version, it means that the whole secret was removed.
"""
LOST: Final = "lost"
"""The state of a version that a node has reported, but that the restored store lacks."""
EVICTED: Final = "evicted"
DAMAGED: Final = "damaged"
"""The state of a version whose secret's record is damaged. It is treated as in use."""


def find_secret(view: View, name: str) -> ids.SecretId:
    """Return the id of the secret with the name or id `name`.

    A removed secret is found too, as long as it has receipts. An existing secret takes priority
    over a removed secret with the same name. Raises SecretNotFound.
    """
    stored = view.secret_by_name(name)
    if stored is not None and stored.record.name == name:
        return ids.SecretId(stored.record.id)
    receipts = (receipt.record for receipt in view.receipts.values() if not receipt.record.config)
    if ids.is_id(name) and any(not r.config for r in view.scan_receipts("secret", name)):
        return ids.SecretId(name)
    removed = [
        receipt
        for receipt in receipts
        if receipt.secret_name == name and view.secrets.get(receipt.secret_id) is None
    ]
    if not removed:
        raise SecretNotFound(f"there is no secret {name!r}, and no record of one that was issued")
    return max(removed, key=lambda receipt: (receipt.since, receipt.id)).secret_id


def find_node(view: View, name: str) -> ids.NodeId:
    """Return the id of the node with the name or id `name`. Raises NodeNotFound.

    An evicted node is found too, as long as the store has records of it. If no current node has the
    name, the most recently evicted node with that name is chosen.
    """
    stored = view.node_by_name(name)
    if stored is not None:
        return ids.NodeId(stored.record.id)
    if ids.is_id(name) and (view.nodes.get(name) or view.scan_receipts("node", name)):
        return ids.NodeId(name)
    wanted = name.lower()
    evicted = [n.record for n in view.nodes.values() if n.record.name.lower() == wanted]
    if evicted:
        return ids.NodeId(max(evicted, key=lambda node: (node.revoked_at or 0.0, node.id)).id)
    gone = [r.record for r in view.receipts.values() if r.record.node_name.lower() == wanted]
    if gone:
        return max(gone, key=lambda receipt: (receipt.since, receipt.id)).node_id
    raise NodeNotFound(f"there is no node {name[:64]!r}, and no record of what it was issued")


def namesakes(view: View, node_id: ids.NodeId, name: str) -> list[str]:
    """Return the ids of all nodes called `name`, except `node_id`. Evicted nodes count too."""
    return sorted(
        stored.record.id
        for stored in view.nodes.intact()
        if stored.record.name.lower() == name.lower() and stored.record.id != node_id
    )


def secret_namesakes(view: View, secret_id: str, name: str) -> list[str]:
    """Return the ids of the secrets that have or had `name` and were delivered, except `secret_id`.

    They may have been another team's, so show them only to those who see every secret.
    """
    return [other for other in view.receipts.secrets_called(name) if other != secret_id]


def version_state(secret: secrets.VersionedRecord | None, number: ids.VersionNumber) -> str:
    """Return the state of version `number` of `secret`, such as "primary" or "destroyed".

    Pass None for a secret that was removed; the result is then "removed".
    """
    if secret is None:
        return REMOVED
    version = versions.find(secret, number)
    if version is None or version.destroyed:
        return DESTROYED
    return version.state.value


def is_live(secret: secrets.VersionedRecord | None, number: ids.VersionNumber) -> bool:
    """Return whether version `number` of `secret` is in use, that is, primary or active."""
    version = None if secret is None else versions.find(secret, number)
    return version is not None and version.state in LIVE


def live_numbers(secret: secrets.VersionedRecord) -> set[ids.VersionNumber]:
    """Return the numbers of the secret's primary and active versions.

    For a secret with many versions, this is faster than calling `is_live` for each version.
    """
    return {version.number for version in secret.versions if version.state in LIVE}


def node_state(view: View, node_id: ids.NodeId) -> str:
    """Return a node's state: "ready", "unresponsive", "down", "unknown", "evicted" or "removed"."""
    node = view.nodes.get(node_id)
    if node is None:
        return REMOVED
    if node.record.revoked_at is not None:
        return EVICTED if node.record.is_evicted else REMOVED
    status = view.node_statuses.get(node_id)
    return status.record.shown_state if status is not None else NodeState.UNKNOWN.value


def held_versions(
    view: View, node_id: ids.NodeId
) -> dict[ids.SecretId, frozenset[ids.VersionNumber]]:
    """Return the version numbers that a node may have received, keyed by secret id."""
    held: dict[ids.SecretId, set[ids.VersionNumber]] = {}
    for stored in view.receipts_of_node(node_id):
        held.setdefault(stored.record.secret_id, set()).add(stored.record.version)
    return {secret_id: frozenset(numbers) for secret_id, numbers in held.items()}


def must_rotate(secret: secrets.SecretRecord) -> str:
    """Return a warning that says why `secret` must be rotated, or "" if all is well.

    There is a warning if an exposed version may still work. If the primary version is not exposed,
    the warning only asks to retire the exposed versions. A leaked primary version has one too.

    Every warning continues a sentence whose subject is the secret, such as "secret db" or "It".
    """
    caution = f"; {read_once.ENCRYPT_FIRST}" if read_once.is_key(secret.labels) else ""
    if secret.primary.leaked and secret.primary.exposed_at is None:
        return f"must be rotated: its value counts as leaked after an urgent rotation{caution}"
    exposed = [v for v in secret.versions if v.exposed_at is not None and _may_work(secret, v)]
    if not exposed:
        return ""
    why = _describe_exposure({version.exposed_by for version in exposed})
    if any(version.state is secrets.VersionState.PRIMARY for version in exposed):
        return f"must be rotated: {why}{caution}"
    numbers = ", ".join(str(version.number) for version in exposed)
    return f"has version{'s' if exposed[1:] else ''} {numbers}, which must be retired: {why}"


def _describe_exposure(holders: set[str]) -> str:
    nodes = ", ".join(sorted(holders - {ids.FORMER_MANAGER}))
    reasons = [f"node {nodes} was evicted"] if nodes else []
    if ids.FORMER_MANAGER in holders:
        reasons.append("the cluster's old keys can decrypt it")
    return ", and ".join(reasons)


def _may_work(secret: secrets.SecretRecord, version: secrets.SecretVersion) -> bool:
    """Return whether a version's value may still work as a credential.

    That is true of:

    - the primary version;
    - an active version that was not revoked;
    - a version whose revocation is still pending.
    """
    return (
        version.state is secrets.VersionState.PRIMARY
        or (version.state is secrets.VersionState.ACTIVE and version.revoked is None)
        or any(owed.version == version.number for owed in secret.revocations)
    )


def describe_receipt(view: View, receipt: ReceiptRecord, principal: Principal | None) -> Receipt:
    """Convert a receipt to an API row.

    If `principal` is not allowed to see the service, the service's name is left blank. The row
    remains, because the operator needs to know which nodes may have the secret.
    """
    row = _receipt_response(view, receipt)
    if principal is not None and not _is_service_visible(view, principal, receipt):
        row["service"], row["volumes"] = "", []
    return row


def _is_service_visible(view: View, principal: Principal, receipt: ReceiptRecord) -> bool:
    """Return whether `principal` may see the service that `receipt` refers to.

    For a removed service, the check uses the labels that the service had when it was removed.
    """
    service = view.services.get(receipt.service_id)
    if service is not None:
        return in_reach(principal, service.record.spec.labels)
    name_entry = view.names.get(name_id(Kind.SERVICE, receipt.service_name))
    reserved = (
        name_entry.record.kept
        if name_entry and name_entry.record.owner == receipt.service_id
        else None
    )
    return in_reach(principal, reserved.labels if reserved is not None else {})


def is_source_damaged(view: View, receipt: ReceiptRecord) -> bool:
    """Return whether the record of a receipt's secret or config cannot be read."""
    try:
        view.source(receipt.secret_id)
    except IntegrityError:
        return True
    return False


def _state_of(secret: secrets.VersionedRecord | None, receipt: ReceiptRecord) -> str:
    if receipt.service_id == REPORTED and not (secret and versions.find(secret, receipt.version)):
        return LOST
    return version_state(secret, receipt.version)


def _receipt_response(view: View, receipt: ReceiptRecord) -> Receipt:
    is_damaged = is_source_damaged(view, receipt)
    stored = None if is_damaged else view.source(receipt.secret_id)
    secret = stored.record if stored is not None else None
    return {
        "secret": receipt.secret_name,
        "config": receipt.config,
        "secret_id": receipt.secret_id,
        "version": receipt.version,
        "version_state": DAMAGED if is_damaged else _state_of(secret, receipt),
        "live": is_damaged or is_live(secret, receipt.version),
        "revocation_owed": isinstance(secret, secrets.SecretRecord)
        and receipt.version != secret.primary.number
        and any(owed.version == receipt.version for owed in secret.revocations),
        "node": receipt.node_name,
        "node_id": receipt.node_id,
        "node_state": node_state(view, receipt.node_id),
        "service": receipt.service_name,
        "service_gone": not view.services.is_damaged(receipt.service_id)
        and view.services.get(ids.ServiceId(receipt.service_id)) is None,
        "since": iso_time(receipt.since),
        "issued_at": iso_time(receipt.issued_at),
        "acked_at": iso_time(receipt.acked_at),
        "dropped_at": iso_time(receipt.dropped_at),
        "held": receipt.dropped_at is None,
        "volumes": volumes_response(view, task_id(receipt.service_id, receipt.node_id))
        if receipt.dropped_at is None
        else [],
    }


def volumes_response(view: View, task: str) -> list[Volume]:
    """Return the container volumes that hold a task's files, as last reported by the agent."""
    stored = view.task_statuses.get_intact(task)
    volumes = stored.record.volumes if stored is not None else ()
    return [copy_fields(volume, Volume) for volume in volumes]
