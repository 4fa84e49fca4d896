"""What the store records of a node that is *ahead*: it has seen writes that the store lacks. Pure.

That happens when a manager is reverted to a snapshot, and `control.went_back` notices it. But it
is only what the node reports. So the node waits for admission, as after a restore, while for
everything else it counts as down: it delays nothing that a silent node would not. An admin's
admission accepts the report, and begins a new incarnation in the same engine (`admission`).

The records are NameRecords, as the pause of a restore is, because the way back from an upgrade is a
snapshot of a store in an older format. Source: ADR 0034.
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
    """The kind of item that a node has although the store has no record of it."""

    VERSION = "version"
    REVISION = "revision"
    CERTIFICATE = "certificate"


class Ahead(msgspec.Struct, frozen=True):
    """A node's latest report that it has seen writes which the store lacks."""

    evidence: Evidence
    incarnation: str
    """The incarnation of the store that lost the writes."""
    shared_until_s: float
    """Versions that were created before this time are from before the snapshot."""
    first_version: int = 0
    """The cluster's `first_version` when the node was admitted; 0 until then."""
    admitted_at: float = 0.0


class Revert(msgspec.Struct, frozen=True):
    """Records that admitting a node after a revert began a new incarnation of the store."""

    incarnation: str
    former_first_version: int


def get_report(view: View, node_id: str) -> Ahead | None:
    """Return a node's last report, also if it was admitted since."""
    stored = view.names.get_intact(_report_id(node_id))
    return None if stored is None else msgspec.json.decode(stored.record.owner, type=Ahead)


def get_open_report(view: View, node: NodeRecord) -> Ahead | None:
    """Return a node's report of lost writes if that is why it waits for admission, else None."""
    report = get_report(view, node.id) if node.waits else None
    return report if report is not None and not report.first_version else None


def needs_incarnation(view: View, node: NodeRecord) -> bool:
    """Return whether a node reports that this incarnation lost writes.

    Then the store may have used the numbers of lost versions again, and no version replaces one.
    """
    report = get_open_report(view, node)
    return report is not None and report.incarnation == str(
        view.cluster[CLUSTER_ID].record.incarnation
    )


def is_revert_reported(view: View) -> bool:
    """Return whether `status` says that this incarnation may have lost writes."""
    return any(needs_incarnation(view, stored.record) for stored in view.nodes.intact())


def get_revert(view: View) -> Revert | None:
    """Return the record of the revert that began the current incarnation, or None."""
    stored = view.names.get_intact(_REVERT_ID)
    revert = None if stored is None else msgspec.json.decode(stored.record.owner, type=Revert)
    present = str(view.cluster[CLUSTER_ID].record.incarnation)
    return revert if revert is not None and revert.incarnation == present else None


def may_differ(view: View, node_id: str, version: SecretVersion) -> bool:
    """Return whether, after a revert, a node may have another value under this version number."""
    report = get_report(view, node_id)
    if report is None or version.number == 1:  # the first version has a random id of its own
        return False
    is_before_admission = not report.first_version or version.number < report.first_version
    return is_before_admission and version.created_at > report.shared_until_s


def predates_admission(view: View, node_id: str, version: SecretVersion) -> bool:
    """Return whether a version was created before an admin could know a node's lost versions."""
    report = get_report(view, node_id)
    return report is not None and (
        not report.first_version or version.created_at < report.admitted_at
    )


def explain_report(name: str) -> str:
    """Return why the managers refuse a node that is ahead."""
    return (
        "this node has seen changes that the store lacks, and keeps its files; an admin must read "
        f"`strongroom status`, and run `strongroom node admit {name}`"
    )


def write_report(view: View, node_id: str, report: Ahead) -> Step:
    """Return the step that records a node's report."""
    return _write(view, _report_id(node_id), report)


def write_revert(view: View, revert: Revert) -> Step:
    """Return the step that records how an incarnation began."""
    return _write(view, _REVERT_ID, revert)


def drop_report(view: View, node_id: str) -> list[Step]:
    """Return the steps that remove the report of a node that is evicted."""
    stored = view.names.get(_report_id(node_id))
    return [] if stored is None else [Remove(stored)]


def _report_id(node_id: str) -> str:
    return name_id(Kind.CLUSTER, f"ahead/{node_id}")


def _write(view: View, record_id: str, content: Ahead | Revert) -> Step:
    record = NameRecord(id=record_id, owner=msgspec.json.encode(content).decode())
    before = view.names.get(record_id)
    return Create(record) if before is None else Replace(before, record)
