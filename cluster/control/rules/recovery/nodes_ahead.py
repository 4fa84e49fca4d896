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
    """What a node has that the store has no record of: a version, revision or certificate."""

    VERSION = "version"
    REVISION = "revision"
    CERTIFICATE = "certificate"


class Ahead(msgspec.Struct, frozen=True):
    """A node's latest report that it has seen writes which the store lacks."""

    evidence: Evidence
    incarnation: str
    """The incarnation of the store that lost the writes."""
    shared_until_s: float
    """A time shortly before the node's last recorded connection, and so before any lost write.

    A secret version created up to this time has the same value on the node and in the store.
    """
    first_version: int = 0
    """A copy of the cluster's `first_version`, made when the node is admitted; 0 until then.

    After writes were lost, new secret versions are numbered from `first_version`, which is above
    all lost numbers. From that number on, the node and the store mean the same value by the same
    number.
    """
    admitted_at: float = 0.0


class Revert(msgspec.Struct, frozen=True):
    """A stored note that the store was reverted to a snapshot.

    `incarnation` is the incarnation that was started in response. `former_first_version` is the
    number at which the previous incarnation began numbering new secret versions.
    """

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

    It must if the node has reported lost writes, and no new incarnation has been started for that
    loss yet. A new incarnation makes version numbers skip ahead. Until then, the store can reuse a
    lost version's number for a different value.
    """
    report = get_open_report(view, node)
    return report is not None and report.incarnation == str(
        view.cluster[CLUSTER_ID].record.incarnation
    )


def is_revert_reported(view: View) -> bool:
    """Return whether any node reports that the store's current incarnation has lost writes."""
    return any(needs_incarnation(view, stored.record) for stored in view.nodes.intact())


def get_revert(view: View) -> Revert | None:
    """Return the note about the store's last revert to a snapshot, or None.

    The result is also None if a later event, such as a restore, has started another incarnation.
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
    """Return whether `version` was created before a node that was ahead was admitted.

    If so, whoever created `version` might not have known that the node has versions missing from
    the store. Returns False for a node that has never been ahead of the store.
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
    """Return the write step for saving `revert`, the note about a revert to a snapshot."""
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
