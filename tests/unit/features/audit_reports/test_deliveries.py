"""The audit log records each delivery with the names of the secret, service and node."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from strongroom.cluster.client.summaries import with_delivery_names
from strongroom.cluster.features.audit_reports.operations import AuditQuery
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.audit_index import AuditIndex
from strongroom.cluster.store.steps import Remove, Write
from tests.harness.components.stores import StoreFixture, open_sqlite_store
from tests.unit.control.lab import AUDITOR
from tests.unit.control.operations.deliveries import deliver
from tests.unit.dispatcher.lab import DispatchLab
from tests.unit.features.audit_reports.reading import read_audit_entries, write_entries_without


@pytest.fixture(params=[True, False], ids=["with names", "before format 3"])
def has_names(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> bool:
    """Whether the stored audit entries have the names, or only the ids."""
    if not request.param:
        write_entries_without(monkeypatch, node="", delivered=())
    return request.param


@pytest.fixture
async def stores(has_names: bool, tmp_path: Path, seed: int) -> AsyncIterator[StoreFixture]:
    async with open_sqlite_store(tmp_path, seed) as lab:
        yield lab


@pytest.fixture
async def lab(stores: StoreFixture) -> DispatchLab:
    """A cluster that delivered secret `db` and config `app` to node `n1`, then rotated `db` and
    delivered it again.
    """
    lab = DispatchLab(stores, await stores.open("m1"))
    await lab.initialise()
    await lab.create_secret("db")
    await lab.create_secret("db-2")
    await lab.configs.create(lab.context(), "app", {}, SecretBytes(b"text"))
    node_id = await lab.join("n1")
    await lab.create_service(
        "web", references=(ReferenceDraft(source="db"), ReferenceDraft(source="app", config=True))
    )
    await lab.run_rounds(lab.duty())
    await deliver(lab, node_id)
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"second"))
    await deliver(lab, node_id)
    return lab


async def find_deliveries(lab: DispatchLab, **filters: str) -> list[tuple[object, list[str]]]:
    """Return the deliveries in the audit log that match `filters`.

    Each is a pair of the receiving node and a list of the secrets and configs that it was sent.
    """
    found = map(with_delivery_names, await read_audit_entries(AuditQuery(lab.requests), **filters))
    return [
        (entry["caller"], sorted(str(entry["detail"]).split(", ")))
        for entry in found
        if entry["action"] == "secret.issue"
    ]


FIRST = ("node/n1", ["config/app version 1", "secret/db version 1"])
SECOND = ("node/n1", ["secret/db version 2"])


async def test_deliveries_can_be_filtered_by_secret_config_service_or_node(
    lab: DispatchLab,
) -> None:
    (node_id,) = lab.view.nodes
    for filters, expected in (
        ({"action": "secret", "resource": "secret/db"}, [FIRST, SECOND]),
        ({"action": "config", "resource": "config/app"}, [FIRST]),
        ({"resource": "service/web", "caller": f"node/{node_id}"}, [FIRST, SECOND]),
        ({"caller": "node/n1"}, [FIRST, SECOND]),
        ({"resource": "secret/db-2"}, []),
        ({"resource": "secret/app"}, []),
        ({"caller": "node/n2"}, []),
    ):
        assert await find_deliveries(lab, **filters) == expected, filters


async def test_audit_entry_of_a_delivery_is_shown_with_its_ids_and_names(
    lab: DispatchLab, has_names: bool
):
    (node_id,), db = lab.view.nodes, lab.secrets.inspect(AUDITOR, "db")["id"]
    query = AuditQuery(lab.requests)
    _, entry = await read_audit_entries(query, action="secret.issue")
    assert entry["caller"] == f"node/{node_id}"
    assert entry["detail"] == f"{db}/2"
    objects = [{"resource": "secret/db", "id": db, "version": 2}]
    assert entry["delivery"] == {"node": "n1", "objects": objects}
    assert (await query.verify(AUDITOR))["whole"]
    index = AuditIndex(lab.store)
    await index.refresh()
    links = await index.read(index.oldest_first(0, 100))
    assert has_names == any(
        logged.node or logged.delivered for placed in links for logged in placed.record.entries
    )


async def test_audit_log_still_lists_the_deliveries_of_a_removed_secret(
    lab: DispatchLab, has_names: bool
) -> None:
    await lab.services.remove(lab.context(), "web")
    await lab.nodes.remove(lab.context(), "n1")
    await lab.secrets.remove(lab.context(), "db")
    await lab.configs.remove(lab.context(), "app")
    await lab.store.commit(Write(tuple(map(Remove, lab.view.nodes.values()))))
    assert await find_deliveries(lab, resource="secret/db") == [FIRST, SECOND]
    receipts = (*lab.view.receipt_records.values(), *lab.view.deliveries.values())
    await lab.store.commit(Write(tuple(map(Remove, receipts))))
    named = [FIRST, SECOND] if has_names else []
    assert await find_deliveries(lab, resource="secret/db") == named
    assert len(await find_deliveries(lab, resource="service/web")) == 2


async def test_audit_log_stays_readable_when_secret_records_are_damaged(lab: DispatchLab) -> None:
    lab.view.secrets.poison("damaged")
    assert len(await find_deliveries(lab, resource="service/web")) == 2
