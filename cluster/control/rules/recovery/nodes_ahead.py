"""Keeps track of nodes that are *ahead*: they have seen writes that the store lacks. Pure.

This happens when a manager is reverted to a snapshot. `control.went_back` detects such a node, and
stores the evidence as a *report* (`Ahead`). The node must then wait until an admin admits it (see
`admission`). Meanwhile the node is simply treated as down, so a lying node cannot stall the
cluster.

Reports are stored as `NameRecord`s. Source: ADR 0034.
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
    """What a node has that the store has no record of: a version, revision or certificate."""

    VERSION = "version"
    REVISION = "revision"
    CERTIFICATE = "certificate"


class Ahead(msgspec.Struct, frozen=True):
    """The report about a node that is ahead: it has seen writes that the store lacks."""

    evidence: Evidence
    incarnation: str
    """The incarnation of the store that lost the writes."""
    shared_until_s: float
    """The time up to which the node and the store are known to share the same history.

    It is shortly before the node's last recorded connection. A secret version created by then has
    the same value on the node and in the store.
    """
    first_version: int = 0
    """The cluster's `first_version` when the node was admitted, or 0 while the node waits.

    A lower version number may have been used twice: before the revert and after it. From this
    number on, each version has the same value on the node and in the store.
    """
    admitted_at: float = 0.0


class Revert(msgspec.Struct, frozen=True):
    """A stored note which says that the store was reverted to a snapshot.

    `incarnation` is the new incarnation, which was started because of the revert.
    `former_first_version` is the first secret version number of the incarnation before it.
    """

    incarnation: str
    former_first_version: int


def get_report(view: View, node_id: str) -> Ahead | None:
    """Return the stored evidence that a node was ahead of the store, or None if there is none.

    Only the latest report is stored. It remains after the node has been admitted.
    """
    stored = view.names.get_intact(_report_id(node_id))
    return None if stored is None else msgspec.json.decode(stored.record.owner, type=Ahead)


def get_open_report(view: View, node: NodeRecord) -> Ahead | None:
    """Return the report about `node` if the node is ahead and not yet admitted, or else None."""
    report = get_report(view, node.id) if node.waits else None
    return report if report is not None and not report.first_version else None


def needs_incarnation(view: View, node: NodeRecord) -> bool:
    """Return whether admitting `node` must start a new incarnation of the store.

    It must if the node has seen writes that are missing from the current incarnation. The new
    incarnation skips the numbers of all lost versions, so that they are not reused for other
    values.
    """
    report = get_open_report(view, node)
    return report is not None and report.incarnation == str(
        view.cluster[CLUSTER_ID].record.incarnation
    )


def is_revert_reported(view: View) -> bool:
    """Return whether any node reports that the store's current incarnation has lost writes."""
    return any(needs_incarnation(view, stored.record) for stored in view.nodes.intact())


def get_revert(view: View) -> Revert | None:
    """Return the note about the revert that led to the store's current incarnation.

    Returns None if the incarnation began in another way, such as a restore.
    """
    stored = view.names.get_intact(_REVERT_ID)
    revert = None if stored is None else msgspec.json.decode(stored.record.owner, type=Revert)
    present = str(view.cluster[CLUSTER_ID].record.incarnation)
    return revert if revert is not None and revert.incarnation == present else None


def may_differ(view: View, node_id: str, version: SecretVersion) -> bool:
    """Return whether a node and the store might have different values under one number.

    Suppose that the node received version 3, and the store was then reverted to version 2. The next
    rotation creates another version 3, with a different value.
    """
    report = get_report(view, node_id)
    if report is None or version.number == 1:  # the first version has a random id of its own
        return False
    is_before_admission = not report.first_version or version.number < report.first_version
    return is_before_admission and version.created_at > report.shared_until_s


def predates_admission(view: View, node_id: str, version: SecretVersion) -> bool:
    """Return whether `version` is older than the admission of a node that was ahead.

    If so, whoever created `version` might not have known about the node's lost versions. The result
    is True while the node still waits, and False if the node has never been ahead.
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
    """Return the write step for saving `report`, the evidence that a node is ahead."""
    return _write(view, _report_id(node_id), report)


def write_revert(view: View, revert: Revert) -> Step:
    """Return the write step for saving `revert`, the note about a revert to a snapshot."""
    return _write(view, _REVERT_ID, revert)


def drop_report(view: View, node_id: str) -> list[Step]:
    """Return write steps to delete the report about a node, if any. Used when evicting it."""
    stored = view.names.get(_report_id(node_id))
    return [] if stored is None else [Remove(stored)]


def _report_id(node_id: str) -> str:
    return name_id(Kind.CLUSTER, f"ahead/{node_id}")


def _write(view: View, record_id: str, content: Ahead | Revert) -> Step:
    record = NameRecord(id=record_id, owner=msgspec.json.encode(content).decode())
    before = view.names.get(record_id)
    return Create(record) if before is None else Replace(before, record)
