"""Tests a manager's counters and gauges, and that they reveal no names of secrets or nodes."""

import asyncio
import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from strongroom.cluster.api.refused import Refused
from strongroom.cluster.control.operations.upgrade import ALIVE_PREFIX
from strongroom.cluster.features.metrics.counters import Gauge, Metrics
from strongroom.cluster.features.metrics.gauges import (
    NODES,
    Gauges,
    OpenReceipts,
    Receipts,
    state_gauges,
)
from strongroom.cluster.features.metrics.measured_engine import measured
from strongroom.cluster.host.system import Clock
from strongroom.cluster.manager.duties import DUTY
from strongroom.cluster.manager.writability import Writability
from strongroom.cluster.pki.ca import INTERMEDIATE_LIFE, ROOT_LIFE
from strongroom.cluster.protocol.admin import State
from strongroom.cluster.protocol.errors import NoQuorum
from strongroom.cluster.protocol.ids import ManagerId, SecretId, ServiceId, VersionNumber, is_id
from strongroom.cluster.store.records.deliveries import ReceiptRecord, receipt_id
from strongroom.cluster.store.records.members import NodeState, OperatorRecord, OperatorRole, Person
from tests.harness.components.stores import StoreFixture, open_sqlite_store
from tests.unit.control.lab import MANAGER, ControlLab

DAY_S = 86_400.0


class MeasuredManager:
    """A test manager with metrics, so that a test can change its store and then read the gauges."""

    def __init__(self, control: ControlLab, metrics: Metrics, clock: Clock) -> None:
        self.control = control
        self.metrics = metrics
        self.presence = Presence()
        store = control.store
        writability = Writability(
            store.engine, store, ManagerId(MANAGER), clock, control.entropy, Path()
        )
        receipts = Receipts(store, ManagerId(MANAGER), metrics)
        receipts.follow()
        self.gauges = Gauges(
            store,
            store.engine,
            self.presence,  # type: ignore[arg-type]  # a port: who is connected
            control.refusals,
            writability,
            receipts,
            clock,
            lambda: clock.now_s() + 86_400.0,
            lambda: 7,
            lambda: asyncio.sleep(0, []),
        )

    async def read(self) -> dict[str, float]:
        """Return the current value of every metric, keyed by `name` or `name{label_value,...}`."""
        text = self.metrics.render(await self.gauges.read()).decode()
        return {
            sample.name
            + ("{" + ",".join(sample.labels.values()) + "}" if sample.labels else ""): sample.value
            for family in text_string_to_metric_families(text)
            for sample in family.samples
        }

    async def write_receipt(
        self, node: str, *, acked: float | None = None, by: str = MANAGER, service: str = "v"
    ) -> None:
        """Store a record that a secret was sent to `node`, with `acked` as its acknowledgement
        time.
        """
        ids = SecretId("s"), VersionNumber(1), node, ServiceId(service)
        await self.control.write(
            ReceiptRecord(
                id=receipt_id(*ids),  # type: ignore[arg-type]  # a plain id
                secret_id=ids[0], version=ids[1], node_id=node, service_id=ids[3],  # type: ignore[arg-type]  # a plain id
                issued_at=self.control.clock.now_s() if acked is None else acked - 0.2,
                issued_by=ManagerId(by), acked_at=acked, secret_name="canary-7f3a",
            )
        )  # fmt: skip


class Presence:
    """A stub of the dispatcher's session tracking that always reports three connected nodes."""

    manager_id = ManagerId(MANAGER)

    def connected(self) -> int:
        return 3


@pytest.fixture
async def stores(tmp_path: Path, seed: int) -> AsyncIterator[StoreFixture]:
    async with open_sqlite_store(tmp_path, seed) as lab:
        yield lab


@pytest.fixture
async def lab(stores: StoreFixture) -> MeasuredManager:
    metrics = Metrics()
    engine = measured(stores.engine, metrics, stores.clock)
    control = ControlLab(stores, await stores.open("m1", engine=engine))
    await control.initialise()
    return MeasuredManager(control, metrics, stores.clock)


async def test_gauges_report_the_state_of_secrets_sessions_nodes_and_storage_engine(
    lab: MeasuredManager,
):
    await lab.control.create_secret("db")
    node_id = await lab.control.join("n1")
    gone = await lab.control.join("n2", ready=False)
    found = await lab.read()
    assert found["strongroom_secrets"] == 1
    assert found["strongroom_sessions"] == 3
    assert found["strongroom_nodes{ready}"] == 1
    assert found["strongroom_nodes{unknown}"] == 1
    await lab.control.set_node_state(gone, NodeState.DOWN)
    await lab.control.set_node_state(node_id, NodeState.DOWN)
    found = await lab.read()
    assert found["strongroom_nodes{down}"] == 2
    assert found["strongroom_engine_up"] == 1
    assert found["strongroom_engine_has_leader"] == 1
    assert found["strongroom_certificate_seconds_left{manager}"] == 86_400.0
    assert "strongroom_certificate_seconds_left{node}" not in found


async def test_single_sign_on_certificates_are_left_out_of_expiry_gauge(lab: MeasuredManager):
    ends = lab.control.clock.now_s() + 8 * 3_600
    ann = OperatorRecord(
        id="ann", role=OperatorRole.MEMBER, created_at=0.0, serials=("1",), not_after=ends
    )
    await lab.control.write(replace(ann, person=Person("https://i", "4711")))
    assert "strongroom_certificate_seconds_left{operator}" not in await lab.read()
    await lab.control.write(ann)
    assert (await lab.read())["strongroom_certificate_seconds_left{operator}"] == 8 * 3_600


async def test_ca_expiry_gauge_shows_the_earliest_expiry_among_active_cas(lab: MeasuredManager):
    """The intermediate CAs expire long before the root CA, so the gauge must cover them too."""
    before = await lab.read()
    life_s = INTERMEDIATE_LIFE.total_seconds()
    left_s = before["strongroom_certificate_seconds_left{authority}"]
    assert life_s - DAY_S < left_s <= life_s
    for role in ("control", "workload"):
        held = lab.control.view.authorities.values()
        (record,) = [stored.record for stored in held if stored.record.role == role]
        await lab.control.write(replace(record, active=False))
    left_s = (await lab.read())["strongroom_certificate_seconds_left{authority}"]
    assert left_s > ROOT_LIFE.total_seconds() - DAY_S


async def test_delivery_counts_as_pending_until_acknowledged_or_its_node_is_evicted(
    lab: MeasuredManager,
) -> None:
    node_id = await lab.control.join("n1")
    other = await lab.control.join("n2")
    await lab.write_receipt(node_id)
    await lab.write_receipt(other, by="m2")
    lab.control.clock.advance(5.0)
    found = await lab.read()
    assert found["strongroom_receipts_unacknowledged"] == 2
    assert found["strongroom_nodes_behind"] == 2
    assert found["strongroom_receipt_oldest_seconds"] == 5.0
    assert found["strongroom_deliveries_total"] == 1
    await lab.write_receipt(node_id, acked=lab.control.clock.now_s())
    await lab.control.nodes.remove(lab.control.context(), "n2")
    found = await lab.read()
    assert found["strongroom_receipts_unacknowledged"] == 0
    assert found["strongroom_nodes_behind"] == 0
    assert found["strongroom_delivery_seconds_count"] == 1


async def test_lagging_nodes_are_listed_by_id_with_the_age_of_their_oldest_pending_delivery(
    lab: MeasuredManager,
):
    first, second = await lab.control.join("n1"), await lab.control.join("n2")
    done = await lab.control.join("n3")
    await lab.write_receipt(first)
    lab.control.clock.advance(5.0)
    await lab.write_receipt(first, service="w")
    await lab.write_receipt(second)
    await lab.write_receipt(done, acked=lab.control.clock.now_s())
    lab.control.clock.advance(2.0)
    assert select_node_samples(await lab.read()) == {
        f"strongroom_node_receipts_unacknowledged{{{first}}}": 2,
        f"strongroom_node_receipts_unacknowledged{{{second}}}": 1,
        f"strongroom_node_receipt_oldest_seconds{{{first}}}": 7.0,
        f"strongroom_node_receipt_oldest_seconds{{{second}}}": 2.0,
    }
    await lab.write_receipt(second, acked=lab.control.clock.now_s())
    await lab.control.nodes.remove(lab.control.context(), "n1")
    assert select_node_samples(await lab.read()) == {}


async def test_per_node_gauges_are_limited_to_the_100_nodes_with_the_oldest_pending_deliveries(
    lab: MeasuredManager,
):
    behind = [await lab.control.join(f"n{i}") for i in range(NODES + 3)]
    # The order by age differs from the order by id and by number of receipts.
    behind.sort(reverse=True)
    for i, node_id in enumerate(behind):
        lab.control.clock.advance(1.0)
        for service in ("v", "w") if i >= NODES else ("v",):
            await lab.write_receipt(node_id, service=service)
    found = await lab.read()
    assert found["strongroom_nodes_behind"] == len(behind)
    assert found["strongroom_receipts_unacknowledged"] == len(behind) + 3
    assert set(select_node_samples(found)) == {
        f"strongroom_node_{what}{{{node_id}}}"
        for what in ("receipts_unacknowledged", "receipt_oldest_seconds")
        for node_id in behind[:NODES]
    }


def select_node_samples(found: dict[str, float]) -> dict[str, float]:
    """Return the metric samples that have a node label."""
    return {name: value for name, value in found.items() if name.startswith("strongroom_node_")}


async def test_gauge_of_unacknowledged_deliveries_survives_a_manager_restart(lab: MeasuredManager):
    await lab.write_receipt(await lab.control.join("n1"))
    fresh = MeasuredManager(lab.control, Metrics(), lab.control.clock)
    assert (await fresh.read())["strongroom_receipts_unacknowledged"] == 1


async def test_storage_engine_operations_are_counted_by_outcome(lab: MeasuredManager) -> None:
    before = await lab.read()
    await lab.control.store.barrier()
    await lab.control.create_secret("db")
    found = await lab.read()
    for name in (
        "strongroom_engine_transaction_seconds_count{committed}",
        "strongroom_engine_barrier_seconds_count{done}",
    ):
        assert found[name] > before.get(name, 0.0), name


async def test_only_the_manager_running_background_jobs_reports_the_audit_record_count(
    lab: MeasuredManager,
):
    engine = lab.control.store.engine
    found = await lab.read()
    assert found["strongroom_duty_holder"] == 0
    assert found["strongroom_duty_held"] == 0
    assert "strongroom_audit_links" not in found
    assert found["strongroom_managers{down}"] == 1
    await engine.campaign(DUTY, MANAGER, 60.0)
    await engine.campaign(f"{ALIVE_PREFIX}{MANAGER}", MANAGER, 60.0)
    found = await lab.read()
    assert found["strongroom_duty_holder"] == 1
    assert found["strongroom_audit_links"] == 7
    assert found["strongroom_managers{ready}"] == 1
    assert found["strongroom_managers{down}"] == 0


async def test_gauges_that_need_no_storage_engine_are_reported_while_it_is_unavailable(
    lab: MeasuredManager,
):
    class EngineWithoutQuorum:
        """A fake storage engine that behaves as if it had lost its quorum."""

        async def status(self) -> Any:
            raise NoQuorum

    lab.gauges.engine = EngineWithoutQuorum()  # type: ignore[assignment]  # a port
    found = await lab.read()
    assert found["strongroom_engine_up"] == 0
    assert found["strongroom_sessions"] == 3
    assert "strongroom_engine_has_leader" not in found


@pytest.mark.threat("T-45")
async def test_metrics_contain_no_object_names_or_secret_values(lab: MeasuredManager) -> None:
    """Neither secret values nor names of secrets, services or nodes may appear in metrics."""
    await lab.control.create_secret("canary-7f3a-secret", b"canary-7f3a-value")
    await lab.control.create_service("canary-7f3a-service", "canary-7f3a-secret")
    node_id = await lab.control.join("canary-7f3a-node")
    await lab.write_receipt(node_id)
    lab.metrics.request("api", "GET", "/v1/secrets/{name}", 200, 0.1)
    lab.metrics.request("api", "canary-7f3a-method", "", 404, 0.1)
    text = lab.metrics.render(await lab.gauges.read()).decode()
    assert re.search(r"^strongroom_secrets 1\.0$", text, re.MULTILINE)
    assert re.search(r"^strongroom_receipts_unacknowledged 1\.0$", text, re.MULTILINE)
    assert "canary" not in text.lower()
    # Only nodes appear individually, by their random ids.
    labels = [
        sample.labels["node"]
        for family in text_string_to_metric_families(text)
        for sample in family.samples
        if "node" in sample.labels
    ]
    assert set(labels) == {node_id}
    assert is_id(node_id)


@pytest.mark.control("T-45", without="cluster/features/metrics/gauges.py::Gauges")
async def test_metrics_identify_nodes_by_id_instead_of_name(
    lab: MeasuredManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Node names are encrypted in the store, so a metrics scrape must not reveal them."""
    node_id = await lab.control.join("canary-7f3a-node")
    await lab.write_receipt(node_id)

    async def scrape_metrics() -> str:
        return lab.metrics.render(await lab.gauges.read()).decode()

    text = await scrape_metrics()
    assert f'node="{node_id}"' in text
    assert "canary" not in text
    behind = Receipts.unacknowledged

    def by_name(self: Receipts) -> dict[str, OpenReceipts]:
        nodes = {stored.record.id: stored.record.name for stored in self.store.view.nodes.values()}
        return {nodes[node]: receipts for node, receipts in behind(self).items()}

    monkeypatch.setattr(Receipts, "unacknowledged", by_name)
    assert 'node="canary-7f3a-node"' in await scrape_metrics()


def test_manager_state_gauge_is_1_for_the_current_state_and_0_for_all_others() -> None:
    state, ready = state_gauges(State.LOCKED, ready=False)
    assert set(state.values) == {member.value for member in State}
    assert {name for name, value in state.values.items() if value} == {"locked"}
    assert ready == Gauge("strongroom_ready", ready.help, {"": 0.0})


def test_refused_connections_are_counted_by_listener_and_reason() -> None:
    metrics = Metrics()
    refused = metrics.refusing("join", Refused)
    refused(Refused.RATE)
    refused(Refused.RATE)
    text = metrics.render().decode()
    assert 'strongroom_refused_total{listener="join",reason="rate"} 2.0' in text
    # Each counter exists from the start, so that a rate includes the first refusal.
    assert 'strongroom_refused_total{listener="join",reason="handshake"} 0.0' in text
    with pytest.raises(KeyError):
        refused("what a caller chose")
