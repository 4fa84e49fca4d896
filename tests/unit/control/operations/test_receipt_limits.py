"""Reports of which nodes received which secrets are truncated to `max_bytes`, but keep the rows
needed to evict a node.
"""

import asyncio

import msgspec
import pytest

from strongroom.cluster.control.operations import exposure, receipt_limits
from strongroom.cluster.control.operations.receipt_limits import json_size
from strongroom.cluster.features.ui.manager.deliveries import Deliveries
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import OwedRevocation
from strongroom.cluster.store.view import Stored
from tests.harness.clusters.ageing import build_dropped_receipt
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import AUDITOR
from tests.unit.dispatcher.lab import DispatchLab

HELD, OWED, WIPED = 5, 6, 7


@pytest.fixture
async def lab(stores: StoreFixture) -> DispatchLab:
    """A test cluster with a long history of deliveries to the node `n1`. The oldest two delivery
    records are for the secrets `removed` and `replaced`. The rest are for versions 1 to 99 of the
    secret `db`.
    """
    lab = DispatchLab(stores, await stores.open("m1"))
    await lab.initialise()
    node, ids = (await lab.join("n1"), "n1"), {"removed": "r" * 26}
    for name in ("replaced", "db"):
        await lab.create_secret(name)
        stored = lab.view.secret_by_name(name)
        assert stored is not None
        ids[name] = stored.record.id
    owed = (OwedRevocation(OWED, "hook", "o"),)
    records = [msgspec.structs.replace(stored.record, revocations=owed)]
    records += [
        build_dropped_receipt((ids[name], name), 9, node, 0) for name in ("removed", "replaced")
    ]
    for number in range(1, 100):
        receipt = build_dropped_receipt((ids["db"], "db"), number, node, number)
        dropped_at = {HELD: None, WIPED: 999.0}.get(number, receipt.dropped_at)
        records.append(msgspec.structs.replace(receipt, dropped_at=dropped_at))
    for record in records:
        lab.view.put(Stored(record, 1, 1))
    return lab


each_report = pytest.mark.parametrize(
    "read",
    [
        pytest.param(lambda lab, **limit: lab.exposure.of_node(AUDITOR, "n1", **limit), id="node"),
        pytest.param(lambda lab, **limit: lab.exposure.where(AUDITOR, "db", **limit), id="secret"),
        pytest.param(
            lambda lab, **limit: Deliveries(lab.requests).matrix(AUDITOR, **limit), id="matrix"
        ),
    ],
)


@each_report
async def test_delivery_report_is_truncated_only_if_it_exceeds_the_size_limit(lab, read):
    whole = await read(lab)
    size = json_size(whole)
    assert not whole.get("left_out")
    assert await read(lab, max_bytes=size) == whole
    for limit in (size - 1, size // 2):
        short = await read(lab, max_bytes=limit)
        assert short["left_out"]
        assert limit - 1_000 < json_size(short) <= limit


@each_report
@pytest.mark.parametrize("max_bytes", [None, 8_000])
async def test_report_that_yields_describes_the_moment_at_which_it_began(lab, read, max_bytes):
    """Otherwise it could call a version unused, and lack the receipt of its successor."""
    expected = await read(lab, max_bytes=max_bytes)
    reading = asyncio.create_task(read(lab, max_bytes=max_bytes))
    await asyncio.sleep(0)
    assert not reading.done()
    for kind in (Kind.RECEIPT, Kind.SECRET, Kind.NODE):
        for record_id in lab.view.table(kind):
            lab.view.drop(kind, record_id)
    assert await reading == expected


@each_report
@pytest.mark.parametrize("max_bytes", [None, 1_000_000])
async def test_report_builds_a_limited_number_of_rows_between_two_yields(
    lab, read, max_bytes, monkeypatch
):
    built, describe = [0], receipt_limits.describe_receipt

    def count(*arguments):
        built[-1] += 1
        return describe(*arguments)

    monkeypatch.setattr(receipt_limits, "AT_ONCE", 10)
    monkeypatch.setattr(receipt_limits, "describe_receipt", count)
    reading = asyncio.create_task(read(lab, max_bytes=max_bytes))
    while not reading.done():
        built.append(0)
        await asyncio.sleep(0)
    assert max(built) == 10


@each_report
async def test_report_has_the_same_json_if_its_rows_are_encoded_in_advance(lab, read, monkeypatch):
    expected = msgspec.json.encode(await read(lab))
    monkeypatch.setattr(receipt_limits, "MANY_ROWS", 10)
    assert msgspec.json.encode(await read(lab)) == expected


async def test_pages_of_a_secrets_receipts_list_each_deleted_file_once_and_held_files_always(lab):
    deleted = []
    for skip in (0, 40, 80):
        page = await lab.exposure.where(AUDITOR, "db", dropped=40, dropped_skip=skip)
        assert (page["dropped_found"], page["left_out"]) == (98, 0)
        assert [row["version"] for row in page["receipts"] if row["held"]] == [HELD]
        deleted += [row["version"] for row in page["receipts"] if not row["held"]]
    assert deleted == [number for number in range(99, 0, -1) if number != HELD]
    assert "dropped_found" not in await lab.exposure.where(AUDITOR, "db")


async def test_truncated_report_of_what_a_node_received_lists_every_secret_that_may_be_valid(
    lab: DispatchLab,
):
    whole, short = [
        await lab.exposure.of_node(AUDITOR, "n1", max_bytes=limit) for limit in (None, 0)
    ]
    assert [(row["secret"], row["version"]) for row in short["receipts"]] == [
        *(("db", number) for number in (WIPED, OWED, HELD, 1)),
        ("replaced", 9),
    ]
    assert short.pop("left_out") == 96
    assert short.pop("removed_left_out") == ["removed"]
    assert {**short, "receipts": []} == {**whole, "receipts": []}


async def test_truncated_delivery_report_gives_priority_to_secret_versions_still_on_nodes(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exposure, "ROWS", 3)
    short = await lab.exposure.where(AUDITOR, "db", max_bytes=4_000)
    assert [row["version"] for row in short["receipts"]] == [99, 98, HELD]
    assert [row["version"] for row in short["versions"]] == [99, 98, HELD, 1]
    assert short["left_out"] == 96
    assert short["versions_left_out"] == 95
