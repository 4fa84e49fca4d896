"""Uses receipts to work out which versions of a secret each node held at a given time."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from strongroom.cluster.protocol.api.exposure import Receipt
from strongroom.cluster.protocol.errors import InvalidRequest

RETENTION_DAYS: Final = 90
"""How long the receipts for a secret version are retained after that version is deleted."""

_GONE: Final = frozenset({"evicted", "removed"})
_ORDER: Final = ("may have", "sent", "mounted", "superseded", "dropped")
"""The states of a secret's delivery to a node, in display order. See `state_of`."""


@dataclass(frozen=True, slots=True)
class Delivery:
    """A secret's version number and its delivery state on one node, such as `mounted`."""

    version: int
    state: str


class ReceiptWithState(Receipt):
    """A receipt with the state of its delivery."""

    delivery: str


def moment(at: str) -> str | None:
    """Convert a date and time from an HTML form to the API's timestamp format.

    An empty `at` returns None, which stands for the present.
    """
    if not at:
        return None
    try:
        datetime.strptime(at, "%Y-%m-%dT%H:%M")  # noqa: DTZ007  # only its form is checked
    except ValueError:
        raise InvalidRequest("a time has the form 2026-01-31T12:00, in UTC") from None
    return f"{at}:00.000Z"


def known_at(receipts: Iterable[Receipt], at: str | None) -> list[Receipt]:
    """Return `receipts` as they were at the time `at`, or unchanged if `at` is None.

    Later events are left out. For example, a version that a node deleted after `at` still appears
    as present.
    """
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
    """Return the state of the delivery in `receipt`. The first matching state applies.

    - `dropped`: the node has deleted the version.
    - `may have`: the node was evicted or removed, and may still have the version.
    - `sent`: the node has not acknowledged the version yet.
    - `superseded`: the node has acknowledged a newer version.
    - `mounted`: the version is in use.

    `newest_confirmed` is the secret's newest version that this node has acknowledged for this
    service. It is 0 if there is none.
    """
    if receipt.get("dropped_at"):
        return "dropped"
    if receipt.get("node_state") in _GONE:
        return "may have"
    if not receipt.get("acked_at"):
        return "sent"
    return "superseded" if receipt["version"] < newest_confirmed else "mounted"


def with_states(receipts: Sequence[Receipt]) -> list[ReceiptWithState]:
    """Return copies of `receipts` with a `delivery` field added, such as `sent` or `mounted`."""
    newest: dict[tuple[str, object, object], int] = {}
    for row in receipts:
        if row.get("acked_at") and not row.get("dropped_at"):  # a rollback drops the newer one
            key = _holder(row)
            newest[key] = max(newest.get(key, 0), row["version"])
    return [{**row, "delivery": state_of(row, newest.get(_holder(row), 0))} for row in receipts]


def by_node(receipts: Sequence[Receipt]) -> dict[str, list[Delivery]]:
    """Return the versions of one secret that each node has, keyed by node name.

    If a node has no version left, its list shows the newest version that it deleted.
    """
    found: dict[str, set[Delivery]] = {}
    for row in with_states(receipts):
        delivery = Delivery(row["version"], row["delivery"])
        found.setdefault(row["node"], set()).add(delivery)
    return {node: _visible(deliveries) for node, deliveries in found.items()}


def _visible(deliveries: set[Delivery]) -> list[Delivery]:
    ordered = sorted(
        deliveries, key=lambda delivery: (_ORDER.index(delivery.state), -delivery.version)
    )
    held = [delivery for delivery in ordered if delivery.state != "dropped"]
    return held or ordered[:1]


def _holder(receipt: Receipt) -> tuple[str, object, object]:
    return receipt["node"], receipt.get("service"), receipt.get("secret_id")


def _until(time: str | None, at: str) -> str | None:
    return time if time is not None and time <= at else None
