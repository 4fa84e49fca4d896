"""Builds the matrix of secrets and the nodes that received them, from the receipts."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final

from strongroom.cluster.control.operations import receipt_limits
from strongroom.cluster.control.operations.exposure import ROWS, rank_receipts
from strongroom.cluster.control.pages import Paging, page_through
from strongroom.cluster.control.policy import Action, Principal, Resource, in_reach, scopes_of
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.control.rules.delivery.receipts import must_rotate
from strongroom.cluster.protocol.api import exposure as api
from strongroom.cluster.protocol.labels import carries
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import SecretRecord

NODES: Final = 12
"""The number of nodes (columns) per page in the table of which nodes received which secrets."""


@dataclass(frozen=True, slots=True)
class Deliveries:
    """Reports which nodes received which secrets."""

    requests: Requests

    async def matrix(
        self,
        principal: Principal,
        *,
        limit: int = 20,
        after: str = "",
        prefix: str = "",
        contains: str = "",
        label: Sequence[str] = (),
        delivered: bool = False,
        node: str = "",
        nodes_after: str = "",
        max_bytes: int | None = None,
    ) -> api.DeliveryMatrix:
        """Return one page of the table that shows which nodes received which secrets.

        Each row is a secret. `prefix` and `contains` filter the secrets by name. `label` holds
        filters such as `env` or `env=prod`. `delivered` leaves out secrets that no node received.

        Each column is a node that received one of the page's secrets. `node` filters the nodes by a
        substring of the name.

        `after` names the last secret of the previous page, and `nodes_after` names its last node.
        Raises InvalidRequest if the paging parameters are invalid.
        """
        self.requests.check(principal, Action.SECRET_LIST, Resource(Kind.SECRET.value))
        view = self.requests.store.view
        part = contains.lower()
        paging = Paging(limit, after)
        paging.check()
        if delivered:
            sent = frozenset(stored.record.secret_id for stored in view.receipts.values())
            candidates = iter(
                sorted(view.secrets.pick(sent), key=lambda stored: stored.record.name)
            )
        else:
            candidates = view.secrets.by_name(after, prefix, scopes_of(principal))

        def is_wanted(secret: SecretRecord) -> bool:
            name = secret.name
            is_named = name > after and name.startswith(prefix) and part in name.lower()
            return is_named and carries(secret.labels, label) and in_reach(principal, secret.labels)

        wanted = (stored for stored in candidates if is_wanted(stored.record))
        page = page_through(wanted, paging, lambda stored: _without_receipts(stored.record))
        receipts = [view.scan_receipts("secret", secret["id"]) for secret in page.entries]
        view = receipt_limits.freeze_view(view)
        named = {r.node_name async for r in receipt_limits.paced(chain(*receipts))}
        found = sorted(name for name in named if node.lower() in name.lower())
        names = [name for name in found if name > nodes_after][:NODES]
        shown = [
            await rank_receipts(r for r in of_secret if r.node_name in names)
            for of_secret in receipts
        ]
        response: api.DeliveryMatrix = {
            "secrets": page.entries,
            "next": page.next,
            "nodes": list(names),
            "searched": True,
            "nodes_found": len(found),
            "nodes_next": names[-1] if names and names[-1] != found[-1] else None,
        }
        listed = [receipt for of_secret in shown for receipt in of_secret[:ROWS]]
        if max_bytes is None:
            rows = await receipt_limits.all_rows(view, listed, principal)
        else:
            cells = await receipt_limits.newest_of_each(
                listed, lambda receipt: (receipt.secret_id, receipt.node_name)
            )
            # In each secret's own list, the first row has no comma.
            room = max_bytes - receipt_limits.json_size(response) + sum(map(bool, shown)) - 1
            rows = await receipt_limits.fitting_rows(
                view, listed, room, needed=cells, principal=principal
            )
        by_id = {secret["id"]: secret for secret in page.entries}
        if left_out := sum(map(len, shown)) - len(rows):
            response["left_out"] = left_out
        for row in rows:
            by_id[row["secret_id"]]["receipts"].append(row)
        rows.clear()  # so that each row is freed when it is encoded
        await receipt_limits.encode_if_many(*(secret["receipts"] for secret in page.entries))
        return response


def _without_receipts(secret: SecretRecord) -> api.SecretDeliveries:
    return {
        "id": secret.id,
        "name": secret.name,
        "must_rotate": must_rotate(secret),
        "receipts": [],
    }
