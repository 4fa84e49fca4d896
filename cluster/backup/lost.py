"""`strongroom backup lost`: secrets of which nodes have versions that the restored store lacks.

The list is what agents report, so it is for operators alone: nothing is rotated before one of them
asks for it. `cluster.dispatcher.presence` compares the reports with the store.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

import msgspec

from strongroom.cluster.control.operations.nodes import rotation_context
from strongroom.cluster.control.operations.scheduled import Scheduled
from strongroom.cluster.control.policy import Action, Principal, Resource, authorize, in_reach
from strongroom.cluster.control.requests import JSON, Answer, RequestContext, Requests
from strongroom.cluster.control.rules.eviction_report import MUST_ROTATE, ROTATING
from strongroom.cluster.control.rules.rotation import open_rotation
from strongroom.cluster.control.rules.rotation_queue import BEFORE_PUSH, QUEUED
from strongroom.cluster.dispatcher.presence import unsettled
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.ids import SecretId
from strongroom.cluster.seal.keyring import FORMAT_3
from strongroom.cluster.store.records import (
    CLUSTER_ID,
    Kind,
    LostVersion,
    NodeStatusRecord,
    SecretRecord,
)
from strongroom.cluster.store.steps import Replace, Write
from strongroom.cluster.store.view import Stored, View

ABSENT: Final = "not in this store"
NODES_PER_WRITE: Final = 30
NAMED: Final = 5
"""The most secrets that `status` names."""


class _Row(NamedTuple):
    """A secret with lost versions, for an answer."""

    secret: str
    secret_id: str
    versions: list[int]
    nodes: list[str]
    outcome: str
    detail: str


class LostVersions:
    """Operators' operations on lost versions."""

    def __init__(self, requests: Requests, scheduled: Scheduled) -> None:
        self._requests = requests
        self._scheduled = scheduled

    def list(self, principal: Principal) -> list[dict[str, JSON]]:
        """Return a row for each secret with lost versions."""
        self._requests.check(principal, Action.NODE_EXPOSURE, Resource(Kind.NODE.value))
        view = self._requests.store.view
        return [row._asdict() for row in _rows(view, unsettled(view))]

    async def rotate(self, context: RequestContext) -> Answer:
        """Rotate those that have a schedule, and return the rows of all.

        Secrets that the store does not have are listed for the last time. Can be repeated.
        """
        self._requests.check(context.principal, Action.NODE_ADMIT, Resource(Kind.NODE.value))
        view = self._requests.store.view
        started: set[str] = set()
        failed: dict[str, str] = {}
        # Before the first rotation, which may be complete before the last begins.
        reports = list(unsettled(view))
        for secret_id in {lost.secret_id for _, lost in reports}:
            stored = view.secrets.get(secret_id)
            if stored is None or stored.record.schedule is None:
                continue
            try:
                one = rotation_context(context, stored.record)
                await self._scheduled.start(one, stored.record.name)
                started.add(secret_id)
            except ClusterError as error:
                failed[secret_id] = error.message
        rows = _rows(view, reports, started, failed)
        await self._forget(context.principal)
        return Answer(200, {"lost": [row._asdict() for row in rows]})

    async def _forget(self, principal: Principal) -> None:
        """Remove the versions of secrets that the store does not have from the nodes' records."""
        store = self._requests.store

        def decide(view: View) -> Write | None:
            found = list(_with_absent(view))[:NODES_PER_WRITE]
            if not found:
                return None
            gone = (lost for one in found for lost in one.record.lost if _is_absent(view, lost))
            names = sorted({one.name or one.secret_id for one in gone})
            detail = f"no longer listed as lost: {' '.join(names)}"
            node, now = Resource(Kind.NODE.value), self._requests.clock.now()
            entry = authorize(principal, Action.NODE_ADMIT, node, now, detail)
            steps = tuple(Replace(one, _without_absent(view, one.record)) for one in found)
            return Write(steps, (entry,))

        while any(True for _ in _with_absent(store.view)):
            await store.update(decide)


def findings(view: View, principal: Principal) -> Iterable[str]:
    """Yield what `status` says of lost versions, to operators who may see every secret."""
    rows = _rows(view, unsettled(view)) if in_reach(principal, {}) else []
    if rows:
        named = "; ".join(
            f"{row.secret} {', '.join(map(str, row.versions))} on {', '.join(row.nodes)}"
            for row in rows[:NAMED]
        )
        more = f"; and {len(rows) - NAMED} more" if len(rows) > NAMED else ""
        yield (
            f"nodes have versions of secrets that this restored store lacks: {named}{more}; see "
            "`strongroom backup lost`"
        )


def _rows(
    view: View,
    reports: Iterable[tuple[str, LostVersion]],
    started: Collection[str] = (),
    failed: Mapping[str, str] | None = None,
) -> list[_Row]:
    found: dict[str, list[tuple[str, LostVersion]]] = {}
    for node, lost in reports:
        found.setdefault(lost.secret_id, []).append((node, lost))
    rows: list[_Row] = []
    for secret_id, lost_here in found.items():
        stored = view.secrets.get(secret_id)
        secret = stored.record if stored is not None else None
        name = next((lost.name for _, lost in lost_here if lost.name), secret_id)
        failure = (failed or {}).get(secret_id, "")
        outcome, detail = _outcome(view, secret, failure, is_started=secret_id in started)
        rows.append(
            _Row(
                secret=secret.name if secret is not None else name,
                secret_id=secret_id,
                versions=sorted({lost.version for _, lost in lost_here}),
                nodes=sorted({node for node, _ in lost_here}),
                outcome=outcome,
                detail=detail,
            )
        )
    return sorted(rows)


def _outcome(
    view: View, secret: SecretRecord | None, failure: str, *, is_started: bool
) -> tuple[str, str]:
    if secret is None:
        return ABSENT, "create it again with `strongroom secret create`"
    if failure:
        return MUST_ROTATE, failure
    running = open_rotation(view, SecretId(secret.id))
    # After its push, a rotation that the backup had open brings no further version.
    is_before_push = running is not None and running.record.step in BEFORE_PUSH
    if running is not None and not is_before_push and _waits(view, secret, is_started=is_started):
        return QUEUED, (
            f"behind a rotation in step {running.record.step.value}; `strongroom secret rotate "
            f"{secret.name} --generate --overlap 0s` rotates now and ends every overlap"
        )
    if is_started or is_before_push or secret.queued is not None:
        return ROTATING, ""
    if secret.schedule is not None:
        return MUST_ROTATE, "run `strongroom backup lost --rotate`"
    return MUST_ROTATE, "run `strongroom secret rotate` with a new value"


def _waits(view: View, secret: SecretRecord, *, is_started: bool) -> bool:
    """Return whether a requested rotation waits for the open one; see `rules.rotation_queue`."""
    if view.format < FORMAT_3:
        return is_started and secret.primary.number < view.cluster[CLUSTER_ID].record.first_version
    return secret.queued is not None and secret.queued.overlap_s != 0


def _is_absent(view: View, lost: LostVersion) -> bool:
    return view.secrets.get(lost.secret_id) is None


def _with_absent(view: View) -> Iterable[Stored[NodeStatusRecord]]:
    for stored in view.node_statuses.values():
        if any(_is_absent(view, lost) for lost in stored.record.lost):
            yield stored


def _without_absent(view: View, status: NodeStatusRecord) -> NodeStatusRecord:
    kept = tuple(lost for lost in status.lost if not _is_absent(view, lost))
    return msgspec.structs.replace(status, lost=kept)
