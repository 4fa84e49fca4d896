"""Keeps track of nodes that are *ahead*: they have seen writes that the store lacks. Pure.

This happens when a manager is reverted to a snapshot. `control.went_back` detects it from what the
node reports. The node must then wait until an admin admits it, which also starts a new incarnation
of the store (see `admission`). Meanwhile the node is simply treated as down, so a lying node cannot
stall the cluster.

The snapshot may be in an older store format, because reverting is a way to undo an upgrade. So the
reports are stored as `NameRecord`s, which exist in every format. Source: ADR 0034.
"""

from enum import StrEnum
from typing import Final

import msgspec

from strongroom.cluster.protocol.errors import REVERTED_PAGE
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NameRecord, NodeRecord, name_id
from strongroom.cluster.store.records.secrets import SecretVersion
from strongroom.cluster.store.steps import Create, Remove, Replace, Step
from strongroom.cluster.store.view import View

UNKNOWN_NODE: Final = (
    "the cluster does not know this node, so it must join again, which deletes its files; if it "
    f"joined after a manager's snapshot or backup, first save them: see {REVERTED_PAGE}"
)
_REVERT_ID: Final = name_id(Kind.CLUSTER, "went-back")


class Evidence(StrEnum):
    """The kind of proof that the store has lost writes, such as an unrecorded certificate."""

    VERSION = "version"
    REVISION = "revision"
    CERTIFICATE = "certificate"


class Ahead(msgspec.Struct, frozen=True):
    """A node's latest report that it has seen writes which the store lacks."""

    evidence: Evidence
    incarnation: str
    """The incarnation of the store that lost the writes."""
    shared_until_s: float
    """The time up to which the node and the store are known to agree on all secret versions.

    It is earlier than the snapshot to which the store was reverted.
    """
    first_version: int = 0
    """The version number from which the node and the store agree again; 0 until admission.

    After lost writes, version numbers jump ahead so that none is reused. This is the number that
    they had jumped to when the node was admitted.
    """
    admitted_at: float = 0.0


class Revert(msgspec.Struct, frozen=True):
    """Records that a new incarnation of the store began because of a revert to a snapshot."""

    incarnation: str
    former_first_version: int


def get_report(view: View, node_id: str) -> Ahead | None:
    """Return a node's latest report that the store has lost writes, or None.

    The report is returned even if the node has been admitted since.
    """
    stored = view.names.get_intact(_report_id(node_id))
    return None if stored is None else msgspec.json.decode(stored.record.owner, type=Ahead)


def get_open_report(view: View, node: NodeRecord) -> Ahead | None:
    """Return a node's report of lost writes if the node still awaits admission, or else None."""
    report = get_report(view, node.id) if node.waits else None
    return report if report is not None and not report.first_version else None


def needs_incarnation(view: View, node: NodeRecord) -> bool:
    """Return whether admitting `node` must start a new incarnation of the store.

    That is so if the node reports writes that the current incarnation has lost. Until the new
    incarnation starts, version numbers are unreliable: the store may have given a lost version's
    number to a different value.
    """
    report = get_open_report(view, node)
    return report is not None and report.incarnation == str(
        view.cluster[CLUSTER_ID].record.incarnation
    )


def is_revert_reported(view: View) -> bool:
    """Return whether any node reports that the store's current incarnation has lost writes."""
    return any(needs_incarnation(view, stored.record) for stored in view.nodes.intact())


def get_revert(view: View) -> Revert | None:
    """Return the `Revert` if the store's incarnation began with a snapshot revert, or None."""
    stored = view.names.get_intact(_REVERT_ID)
    revert = None if stored is None else msgspec.json.decode(stored.record.owner, type=Revert)
    present = str(view.cluster[CLUSTER_ID].record.incarnation)
    return revert if revert is not None and revert.incarnation == present else None


def may_differ(view: View, node_id: str, version: SecretVersion) -> bool:
    """Return whether a node and the store may have different values for `version`.

    This can happen when the store reuses version numbers after a revert to a snapshot.
    """
    report = get_report(view, node_id)
    if report is None or version.number == 1:  # the first version has a random id of its own
        return False
    is_before_admission = not report.first_version or version.number < report.first_version
    return is_before_admission and version.created_at > report.shared_until_s


def predates_admission(view: View, node_id: str, version: SecretVersion) -> bool:
    """Return whether `version` was created before an admin admitted the node again.

    Returns False unless the node has reported lost writes. Such a node may have versions that the
    store lacks, and the creator of `version` might not have known about them.
    """
    report = get_report(view, node_id)
    return report is not None and (
        not report.first_version or version.created_at < report.admitted_at
    )


def explain_report(name: str) -> str:
    """Return the error message for a node that has seen writes which the store lacks."""
    return (
        "this node has seen changes that the store lacks, and keeps its files; an admin must read "
        f"`strongroom status`, and run `strongroom node admit {name}`"
    )


def write_report(view: View, node_id: str, report: Ahead) -> Step:
    """Return the write step that stores a node's report that the store has lost writes."""
    return _write(view, _report_id(node_id), report)


def write_revert(view: View, revert: Revert) -> Step:
    """Return the write step that records that a snapshot revert began a new incarnation."""
    return _write(view, _REVERT_ID, revert)


def drop_report(view: View, node_id: str) -> list[Step]:
    """Return the write steps that delete an evicted node's report of lost writes, if any."""
    stored = view.names.get(_report_id(node_id))
    return [] if stored is None else [Remove(stored)]


def _report_id(node_id: str) -> str:
    return name_id(Kind.CLUSTER, f"ahead/{node_id}")


def _write(view: View, record_id: str, content: Ahead | Revert) -> Step:
    record = NameRecord(id=record_id, owner=msgspec.json.encode(content).decode())
    before = view.names.get(record_id)
    return Create(record) if before is None else Replace(before, record)
