"""Shows which nodes have or had a secret, and which secrets a node has or had.

The data comes from receipts, and from the versions that nodes report after a restore. All
operations are read-only, and no response has a field that could contain a secret value.

A report describes the moment at which it began, although it yields: see `receipt_limits`.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from strongroom.cluster.control.operations import receipt_limits
from strongroom.cluster.control.operations.exposed_values import ExposedValues, Versions
from strongroom.cluster.control.operations.nodes import scheduled_primary
from strongroom.cluster.control.operations.secrets import SECRETS
from strongroom.cluster.control.policy import Action, Principal, Resource, sees_all
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.control.rules.delivery.receipts import (
    EVICTED,
    REMOVED,
    find_node,
    find_secret,
    is_live,
    is_source_damaged,
    live_numbers,
    must_rotate,
    namesakes,
    node_state,
    secret_namesakes,
    version_state,
)
from strongroom.cluster.control.rules.exposure import eviction_damage, lost_exposure
from strongroom.cluster.control.rules.exposure.eviction_report import eviction_outcomes
from strongroom.cluster.control.rules.placement.shortages import list_services_on, list_stranded
from strongroom.cluster.control.rules.recovery.restored import may_lack_receipts
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.api import exposure as api
from strongroom.cluster.protocol.ids import NodeId, SecretId, VersionNumber
from strongroom.cluster.store.records.deliveries import ReceiptRecord
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.view import View

ROWS: Final = 10_000
"""The maximum number of receipts that a response lists for one secret.

The totals in the response still count all receipts.
"""

_GONE: Final = frozenset({EVICTED, REMOVED})


@dataclass(frozen=True, slots=True)
class NodePage:
    """The requested page of the list of nodes that received a secret."""

    limit: int
    after: str = ""
    """The pagination cursor: the name of the last node on the previous page."""
    part: str = ""
    """A filter: only nodes whose name contains this text, in any case, are listed."""

    def of(self, receipts: Iterable[ReceiptRecord]) -> tuple[frozenset[str], api.ReceiptPaging]:
        """Select this page from the nodes that are named in `receipts`.

        Returns the page's node names, and the pagination fields for the API response.
        """
        nodes = {receipt.node_name for receipt in receipts}
        found = sorted(name for name in nodes if self.part.lower() in name.lower())
        names = [name for name in found if name > self.after][: self.limit]
        more = names[-1] if names and names[-1] != found[-1] else None
        return frozenset(names), {"nodes_found": len(found), "nodes_next": more}


class Exposure:
    """Tells operators which nodes have received which secrets."""

    def __init__(
        self, requests: Requests, reported: lost_exposure.ListReported = lambda _node_id: ()
    ) -> None:
        self._requests = requests
        self._reported = reported

    async def where(
        self,
        principal: Principal,
        name: str,
        version: int | None = None,
        *,
        nodes: int | None = None,
        nodes_after: str = "",
        node: str = "",
        dropped: int | None = None,
        dropped_skip: int = 0,
        max_bytes: int | None = None,
    ) -> api.SecretExposure:
        """Report which nodes have received a secret, with totals for each version.

        - `name` is the secret's name or id. A removed secret is found too.
        - `nodes` turns on pagination, and is the number of nodes per page.
        - `nodes_after` is the last node name of the previous page.
        - `node` limits the page to node names that contain this text.
        - `dropped` paginates the receipts of deleted files, and is their number per page.
        - `dropped_skip` is their number on the previous pages.
        - `max_bytes` limits the size of the response.

        Raises SecretNotFound.
        """
        view = self._requests.store.view
        self._requests.check(principal, Action.SECRET_WHERE, SECRETS.resource(view, name))
        secret_id = find_secret(view, name)
        stored = view.secrets.get(secret_id)
        secret = stored.record if stored is not None else None
        receipts = [
            receipt
            for receipt in view.scan_receipts("secret", secret_id)
            if version is None or receipt.version == version
        ]
        found_name = secret.name if secret is not None else receipts_name(receipts, name)
        same_name = secret_namesakes(view, secret_id, found_name) if sees_all(principal) else []
        view = receipt_limits.freeze_view(view)
        counted = await _count_by_version(secret, receipts)
        paged: api.ReceiptPaging = {}
        if nodes is not None:
            names, paged = NodePage(nodes, nodes_after, node).of(receipts)
            receipts = [receipt for receipt in receipts if receipt.node_name in names]
        receipts = await rank_receipts(receipts)
        if dropped is not None:
            held = sum(receipt.dropped_at is None for receipt in receipts)
            paged["dropped_found"] = len(receipts) - held
            receipts = receipts[:held] + receipts[held + dropped_skip :][:dropped]
        listed = receipts[:ROWS]
        response: api.SecretExposure = {
            "id": secret_id,
            "name": found_name,
            "removed": secret is None,
            "must_rotate": must_rotate(secret) if secret is not None else "",
            "versions": counted,
            "receipts": await receipt_limits.all_rows(view, listed, principal),
            "left_out": len(receipts) - len(listed),
            "versions_left_out": 0,
            "incomplete": may_lack_receipts(view, secret.created_at if secret else 0.0),
            **paged,
            "same_name": same_name,
        }
        if max_bytes is None or receipt_limits.json_size(response) <= max_bytes:
            return response
        return await _shorten_response(view, principal, response, listed, max_bytes)

    async def of_node(
        self, principal: Principal, name: str, *, max_bytes: int | None = None
    ) -> api.NodeExposure:
        """Return each version that a node may have received, and whether it is still in use.

        `name` is the node's id or name. If the node was evicted, the response's `secrets` field
        also gives the current state of each secret, such as whether it has been rotated since.
        Raises NodeNotFound.
        """
        resource = Resource(Kind.NODE.value, name[:64])
        self._requests.check(principal, Action.NODE_EXPOSURE, resource)
        view = self._requests.store.view
        node_id = find_node(view, name)
        receipts = view.scan_receipts("node", node_id)
        receipts += lost_exposure.unstored_receipts(view, node_id, self._reported)
        exposed, issued = (
            ExposedValues(self._requests.store),
            eviction_damage.intact_held_versions(view, receipts),
        )
        held = exposed.with_equal_values(issued)
        outcomes = []
        if node_state(view, node_id) in _GONE:
            outcomes = eviction_outcomes(view, held, self._requests.clock.now_s())
            outcomes += lost_exposure.absent_outcomes(view, receipts)
            outcomes = eviction_damage.with_damaged_secrets(view, node_id, outcomes)
        reused = exposed.reused(issued) if held != issued else ()
        preview = _preview_eviction(view, held)
        placed = list_services_on(view, node_id)
        stranded = list_stranded(view, node_id, placed)
        services = sorted(stored.record.name for stored in view.services.intact(frozenset(placed)))
        view = receipt_limits.freeze_view(view)
        receipts = await receipt_limits.sort_paced(receipts, attrgetter("id"))
        response: api.NodeExposure = {
            **await _summary(view, node_id, receipts, reused),
            "eviction": preview,
            "secrets": outcomes,
            "stranded": stranded,
            "services": services,
        }
        return await _with_receipts(view, response, receipts, reused, max_bytes)


async def _shorten_response(
    view: View,
    principal: Principal,
    response: api.SecretExposure,
    listed: Sequence[ReceiptRecord],
    max_bytes: int,
) -> api.SecretExposure:
    """Shorten a report on who received a secret, so that its JSON fits in `max_bytes`.

    `listed` holds the receipts of the full report. Receipts that do not fit are dropped. So are the
    totals of unused versions that have no receipt in `listed`.
    """
    numbers = {receipt.version for receipt in listed}
    versions = [row for row in response["versions"] if row["live"] or row["version"] in numbers]
    short: api.SecretExposure = {
        **response,
        "versions": versions,
        "versions_left_out": len(response["versions"]) - len(versions),
        "receipts": [],
    }
    rows = await receipt_limits.fitting_rows(
        view, listed, max_bytes - receipt_limits.json_size(short), principal=principal
    )
    return {**short, "receipts": rows, "left_out": short["left_out"] + len(listed) - len(rows)}


async def _with_receipts(
    view: View,
    response: api.NodeExposure,
    receipts: Sequence[ReceiptRecord],
    reused: Collection[tuple[SecretId, VersionNumber]],
    max_bytes: int | None,
) -> api.NodeExposure:
    """Add as many of a node's `receipts` to `response` as fit in `max_bytes`.

    The result says how many were left out. `reused` holds old versions whose value lives on in
    another version. They are shown as still in use.
    """
    if max_bytes is None:
        rows = await _mark_reused_as_live(await receipt_limits.all_rows(view, receipts), reused)
        await receipt_limits.encode_if_many(rows)
        return {**response, "receipts": rows}
    needed = await receipt_limits.needed_of_node(view, receipts, reused)
    names = {receipt.secret_id: receipt.secret_name for receipt in receipts if not receipt.config}
    removed = {key: name for key, name in names.items() if key not in view.secrets.rows}
    rows = await receipt_limits.fitting_rows(
        view,
        receipts,
        max_bytes - receipt_limits.json_size(response),
        reserve=receipt_limits.json_size(list(removed.values())),
        needed=needed,
    )
    response = {**response, "receipts": await _mark_reused_as_live(rows, reused)}
    if len(rows) < len(receipts):
        shown = {row["secret_id"] for row in rows}
        response["left_out"] = len(receipts) - len(rows)
        response["removed_left_out"] = sorted({removed[key] for key in removed.keys() - shown})
    return response


async def _mark_reused_as_live(
    rows: Iterable[api.Receipt], reused: Collection[tuple[SecretId, VersionNumber]]
) -> list[api.Receipt]:
    return [
        {**row, "live": True} if (row["secret_id"], row["version"]) in reused else row
        async for row in receipt_limits.paced(rows)
    ]


async def _summary(
    view: View,
    node_id: NodeId,
    receipts: Sequence[ReceiptRecord],
    reused: Collection[tuple[SecretId, VersionNumber]],
) -> api.NodeExposure:
    """Build a report on what a node received, with totals but without a list of receipts.

    `reused` holds old versions whose value lives on in another version. They count as still in use.
    """
    stored = view.nodes.get(node_id)
    if stored is not None:
        name, evicted_at = stored.record.name, stored.record.revoked_at
    else:
        name, evicted_at = next((receipt.node_name for receipt in receipts), node_id), None
    versions = {(r.secret_id, r.version) async for r in receipt_limits.paced(receipts)}
    return {
        "id": node_id,
        "name": name,
        "state": node_state(view, node_id),
        "evicted_at": iso_time(evicted_at),
        "versions": len(versions),
        "live": len(versions & {*_live_versions(view, receipts), *reused}),
        "held": sum(receipt.dropped_at is None for receipt in receipts),
        "incomplete": may_lack_receipts(view, stored.record.created_at if stored else 0.0),
        "same_name": namesakes(view, node_id, name),
        "receipts": [],
    }


def _preview_eviction(view: View, held: Versions) -> list[api.EvictionPreview]:
    """List the secrets that `node evict` would rotate or mark as exposed.

    `held` contains the versions that the node may have received. A secret is listed if any of those
    versions is still in use.
    """
    rows: list[api.EvictionPreview] = [
        {
            "secret": stored.record.name,
            "versions": sorted(numbers),
            "rotates": scheduled_primary(view, secret_id, numbers) is not None,
        }
        for secret_id, had in held.items()
        if (stored := view.secrets.get(secret_id)) is not None
        if (numbers := live_numbers(stored.record).intersection(had))
    ]
    return sorted(rows, key=lambda row: row["secret"])


def receipts_name(receipts: Iterable[ReceiptRecord], otherwise: str) -> str:
    """Return a removed secret's name from its `receipts`, or `otherwise` if there are none."""
    return next((receipt.secret_name for receipt in receipts), otherwise)


async def rank_receipts(receipts: Iterable[ReceiptRecord]) -> list[ReceiptRecord]:
    """Sort a secret's receipts: files that a node still holds first, then the newest versions."""
    return await receipt_limits.sort_paced(
        receipts,
        lambda receipt: receipt.dropped_at is not None,
        lambda receipt: -receipt.version,
        attrgetter("node_id"),
        attrgetter("service_id"),
    )


def _live_versions(
    view: View, receipts: Sequence[ReceiptRecord]
) -> Iterator[tuple[SecretId, VersionNumber]]:
    """Yield the live (primary or active) versions of each secret named in `receipts`.

    If a secret's record is damaged, the states of its versions are unknown. Every version that has
    a receipt is then assumed to be live.
    """
    for secret_id, receipt in {receipt.secret_id: receipt for receipt in receipts}.items():
        if is_source_damaged(view, receipt):
            yield from (
                (secret_id, other.version) for other in receipts if other.secret_id == secret_id
            )
        elif (stored := view.source(secret_id)) is not None:
            yield from ((secret_id, number) for number in live_numbers(stored.record))


async def _count_by_version(
    secret: SecretRecord | None, receipts: Iterable[ReceiptRecord]
) -> list[api.VersionCount]:
    """Return the receipt counts of each version that occurs in `receipts`, newest first."""
    issued: Counter[VersionNumber] = Counter()
    acked: Counter[VersionNumber] = Counter()
    held: Counter[VersionNumber] = Counter()
    async for receipt in receipt_limits.paced(receipts):
        issued[receipt.version] += 1
        acked[receipt.version] += receipt.acked_at is not None
        held[receipt.version] += receipt.dropped_at is None
    return [
        {
            "version": number,
            "state": version_state(secret, number),
            "live": is_live(secret, number),
            "issued": issued[number],
            "acknowledged": acked[number],
            "held": held[number],
        }
        async for number in receipt_limits.paced(sorted(issued, reverse=True))
    ]
