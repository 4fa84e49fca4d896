"""The cleanup of old delivery records uses an index, which must agree with a full scan."""

import random

import pytest

from strongroom.cluster.control.duties.sweep import unneeded_receipts
from strongroom.cluster.control.rules.delivery.receipts import RECEIPT_RETENTION_S
from strongroom.cluster.store import receipt_ages
from strongroom.cluster.store.records.deliveries import ReceiptRecord, delivery_records, receipt_id
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import (
    ConfigRecord,
    SecretRecord,
    SecretVersion,
    VersionState,
)
from strongroom.cluster.store.steps import Remove
from strongroom.cluster.store.view import Stored, View

SOURCES = {"a": Kind.SECRET, "b": Kind.SECRET, "c": Kind.CONFIG}


def put_source(view: View, name: str, numbers) -> None:
    versions = tuple(SecretVersion(number, VersionState.ACTIVE, 1, 0.0, "") for number in numbers)
    fields = {"id": name, "name": name, "versions": versions, "created_at": 0.0, "updated_at": 0.0}
    is_config = SOURCES[name] is Kind.CONFIG
    record = ConfigRecord(**fields) if is_config else SecretRecord(**fields, next_number=1)
    view.put(Stored(record, 1, 1))


def put_receipts(view: View, node: str, keys, *, together: bool = True) -> None:
    receipts = tuple(
        ReceiptRecord(
            id=receipt_id(name, number, node, "web"),
            secret_id=name,
            version=number,
            node_id=node,
            service_id="web",
            issued_at=0.0,
            issued_by="m1",
        )
        for name, number in keys
    )
    for record in delivery_records([receipts], lambda: node) if together else receipts:
        view.put(Stored(record, 1, 1))


def sweep_receipts(view: View, now_s: float) -> None:
    steps = list(unneeded_receipts(view, now_s))
    assert len({step.stored.record.id for step in steps}) == len(steps)
    for step in steps:
        if isinstance(step, Remove):
            view.drop(step.stored.record.kind, step.stored.record.id)
        else:
            view.put(Stored(step.record, 1, 1))


def get_orphan_times(view: View) -> dict[str, float | None]:
    return {stored.record.id: stored.record.orphaned_at for stored in view.receipts.values()}


def predict_orphan_times(view: View, now_s: float) -> dict[str, float | None]:
    after = {}
    for receipt in (stored.record for stored in view.receipts.values()):
        source, at = view.source(receipt.secret_id), receipt.orphaned_at
        if source and any(version.number == receipt.version for version in source.record.versions):
            after[receipt.id] = at
        elif at is None or at + RECEIPT_RETENTION_S > now_s:
            after[receipt.id] = now_s if at is None else at
    return after


def test_index_finds_the_same_obsolete_delivery_records_as_a_full_scan(seed: int) -> None:
    draw, view, now_s = random.Random(seed), View(str.encode), 0.0
    keys = [(name, number) for name in SOURCES for number in range(4)]
    for turn in range(1_000):
        name = draw.choice(list(SOURCES))
        match draw.randrange(6):
            case 0:
                put_source(view, name, draw.sample(range(4), 3))
            case 1:
                view.drop(SOURCES[name], name)
            case 2 | 3:
                put_receipts(view, f"n{turn}", draw.sample(keys, 3), together=draw.random() < 0.7)
            case _:
                now_s += draw.choice(
                    [0, 1, 1_799, RECEIPT_RETENTION_S / 2, RECEIPT_RETENTION_S / 2 - 1]
                )
                expected = predict_orphan_times(view, now_s)
                list(unneeded_receipts(view, now_s))  # a write that failed
                sweep_receipts(view, now_s)
                assert get_orphan_times(view) == expected


def test_search_for_obsolete_delivery_records_skips_secrets_that_have_not_changed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    view = View(str.encode)
    put_source(view, "a", [98, 99])
    put_source(view, "b", range(100))
    for name in "ab":
        for number in range(100):
            put_receipts(view, f"{name}{number}", [(name, number)])
    sweep_receipts(view, 0.0)
    sweep_receipts(view, 30.0)
    read, versions = [], receipt_ages._versions
    monkeypatch.setattr(receipt_ages, "_versions", lambda row: read.append(row.id) or versions(row))
    assert list(unneeded_receipts(view, 60.0)) == read == []
    put_source(view, "a", [99, 100])
    assert len(list(unneeded_receipts(view, 90.0))) == 1
    assert sorted(read) == ["a98", "a99"]
    assert list(view.receipt_ages.marked_until(90.0 - RECEIPT_RETENTION_S)) == []
