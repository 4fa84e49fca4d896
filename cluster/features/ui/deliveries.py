"""Derives from receipts what each node has or had of a secret, now or at a past moment. Pure."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from strongroom.cluster.protocol.api.exposure import Receipt
from strongroom.cluster.protocol.errors import InvalidRequest

KEPT_DAYS: Final = 90
"""How long receipts are kept after their version has left its secret's record."""

_GONE: Final = frozenset({"evicted", "removed"})
_ORDER: Final = ("may have", "sent", "mounted", "superseded", "dropped")
"""The order in a cell: what is in use or in doubt comes first."""


@dataclass(frozen=True, slots=True)
class Delivery:
    """A version on a node."""

    version: int
    state: str


class ReceiptWithState(Receipt):
    """A receipt with the state of its delivery."""

    delivery: str


def moment(at: str) -> str | None:
    """Return what a form's field for date and time holds as a time of the managers; "" is now."""
    if not at:
        return None
    try:
        datetime.strptime(at, "%Y-%m-%dT%H:%M")  # noqa: DTZ007  # only its form is checked
    except ValueError:
        raise InvalidRequest("a time has the form 2026-01-31T12:00, in UTC") from None
    return f"{at}:00.000Z"


def known_at(receipts: Iterable[Receipt], at: str | None) -> list[Receipt]:
    """Return the receipts that existed at a moment, without what happened later."""
    if at is None:
        return list(receipts)
    return [
        {
            **row,
            "acked_at": _until(row.get("acked_at"), at),
            "dropped_at": _until(row.get("dropped_at"), at),
        }
        for row in receipts
        if row["since"] <= at
    ]


def state_of(receipt: Receipt, newest_confirmed: int) -> str:
    """Return one of the states above. `newest_confirmed`: of the same node and service; 0: none."""
    if receipt.get("dropped_at"):
        return "dropped"
    if receipt.get("node_state") in _GONE:
        return "may have"
    if not receipt.get("acked_at"):
        return "sent"
    return "superseded" if receipt["version"] < newest_confirmed else "mounted"


def with_states(receipts: Sequence[Receipt]) -> list[ReceiptWithState]:
    """Return the receipts, each with its `delivery`."""
    newest: dict[tuple[str, object, object], int] = {}
    for row in receipts:
        if row.get("acked_at") and not row.get("dropped_at"):  # a rollback drops the newer one
            key = _holder(row)
            newest[key] = max(newest.get(key, 0), row["version"])
    return [{**row, "delivery": state_of(row, newest.get(_holder(row), 0))} for row in receipts]


def by_node(receipts: Sequence[Receipt]) -> dict[str, list[Delivery]]:
    """Return what each node has of one secret; of versions that were dropped only the newest."""
    found: dict[str, set[Delivery]] = {}
    for row in with_states(receipts):
        delivery = Delivery(row["version"], row["delivery"])
        found.setdefault(row["node"], set()).add(delivery)
    return {node: _visible(deliveries) for node, deliveries in found.items()}


def _visible(deliveries: set[Delivery]) -> list[Delivery]:
    ordered = sorted(deliveries, key=lambda one: (_ORDER.index(one.state), -one.version))
    held = [one for one in ordered if one.state != "dropped"]
    return held or ordered[:1]


def _holder(receipt: Receipt) -> tuple[str, object, object]:
    return receipt["node"], receipt.get("service"), receipt.get("secret_id")


def _until(time: str | None, at: str) -> str | None:
    return time if time is not None and time <= at else None
