"""A query for an object finds its whole history, also in entries from before store format 8."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.policy import Action, Resource
from strongroom.cluster.features.audit_reports import operations
from strongroom.cluster.features.audit_reports.deliveries import Delivery
from strongroom.cluster.features.audit_reports.operations import AuditFilter, AuditQuery
from strongroom.cluster.pki import csr
from strongroom.cluster.protocol.api.exposure import Eviction
from strongroom.cluster.store.records.audit import AuditChange, AuditEntry
from strongroom.cluster.store.steps import Replace, Write
from tests.harness.components.stores import StoreFixture, open_sqlite_store
from tests.unit.control.lab import AUDITOR, ControlLab
from tests.unit.features.audit_reports.reading import read_audit_entries, write_entries_without


@pytest.fixture
async def stores(tmp_path: Path, seed: int) -> AsyncIterator[StoreFixture]:
    async with open_sqlite_store(tmp_path, seed) as lab:
        yield lab


def build_entry(action: str, resource: str, detail: str = "", *changes: AuditChange) -> AuditEntry:
    return AuditEntry(
        at=0.0, caller="x", action=action, resource=resource, allowed=True, detail=detail,
        changes=changes,
    )  # fmt: skip


async def list_actions(lab: ControlLab, **filters: str) -> list[str]:
    found = await read_audit_entries(AuditQuery(lab.requests), **filters)
    return [entry["action"] for entry in found]


OLD_ENTRIES = [
    ("secret/db", build_entry("hook.use", "secret/db")),
    ("secret/db", build_entry("rotation.step", "secret/db", "ID: push")),
    ("secret/db", build_entry("secret.retire", "secret", "key/1 retired, db/1 destroyed")),
    ("secret/db", build_entry("secret.warn", "secret", "key/1 expired, db/2 expiring")),
    ("secret/db", build_entry("secret.mark-exposed", "node/n1", "operation ID: key db")),
    ("team/red", build_entry("operator.remove", "operator/a", "team/red: member a: use -> none")),
    ("join-token/abc", build_entry("node.trust", "node/n1", "token abc")),
]


@pytest.mark.parametrize(("name", "entry"), OLD_ENTRIES, ids=[e.action for _, e in OLD_ENTRIES])
def test_old_entry_is_found_by_the_name_of_its_object(name: str, entry: AuditEntry) -> None:
    assert AuditFilter(resource=name).matches(entry)
    assert AuditFilter(resource=name, action=name.partition("/")[0]).matches(entry)
    assert not AuditFilter(resource=f"{name}2").matches(entry)
    assert not AuditFilter(resource=name[:-1]).matches(entry)


def test_exact_action_and_prefix_without_an_object_match_only_that_action() -> None:
    hook = build_entry("hook.use", "secret/db")
    assert AuditFilter(action="hook.use", resource="secret/db").matches(hook)
    assert not AuditFilter(action="secret.update", resource="secret/db").matches(hook)
    assert not AuditFilter(action="secret").matches(hook)
    assert not AuditFilter(action="service", resource="secret/db").matches(hook)


def test_attaching_a_secret_is_no_action_on_that_secret() -> None:
    attach = build_entry("service.create", "service/web", "attached: secret/db")
    assert AuditFilter(resource="secret/db").matches(attach)
    assert not AuditFilter(action="secret", resource="secret/db").matches(attach)


def test_delivery_is_no_action_on_its_service() -> None:
    entry, delivery = build_entry("secret.issue", "service/web"), Delivery("n1", ("secret/db",), ())
    assert not AuditFilter(action="service", resource="service/web").matches(entry, delivery)
    assert AuditFilter(action="secret", resource="secret/db").matches(entry, delivery)


def test_query_for_a_hook_finds_where_it_was_set_and_replaced() -> None:
    entry = build_entry("hook.use", "secret/db", "", AuditChange("secret/db", "hook", "a", "b"))
    assert [AuditFilter(resource=f"hook/{n}").matches(entry) for n in "abc"] == [True, True, False]


@pytest.mark.parametrize("is_before_format_8", [True, False])
async def test_query_for_a_node_finds_the_entries_that_have_only_its_id(
    lab: ControlLab, monkeypatch: pytest.MonkeyPatch, is_before_format_8: bool
) -> None:
    if is_before_format_8:
        write_entries_without(monkeypatch, address="", changes=(), reason="")
    for name in ("n1", "n2"):
        node_id = await lab.join(name)
        await lab.enrolment.renew_node(node_id, csr.make_csr(csr.new_key()))
        await lab.evictions.evict(lab.context(), name, Eviction())
    assert await list_actions(lab, resource="node/n1") == ["node.join", "node.renew", "node.remove"]
    assert await list_actions(lab, caller="node/n1") == ["node.renew"]
    assert await list_actions(lab, resource=f"node/{node_id}") == ["node.renew", "node.remove"]


async def test_query_for_a_secret_finds_what_a_duty_changed(lab: ControlLab) -> None:
    await lab.create_secret("db")
    stored = lab.view.secret_by_name("db")
    steps = [Replace(stored, replace(stored.record, keep=3))]
    await lab.store.commit(lab.holder().write(steps, Action.ROLLOUT_UPDATE, Resource("rollout")))
    assert await list_actions(lab, resource="secret/db") == ["secret.create", "rollout.update"]


async def test_page_ends_early_if_its_entries_have_long_lists_of_changes(lab, monkeypatch) -> None:
    monkeypatch.setattr(operations, "PAGE_CHANGE_BYTES", 1_500)
    change = AuditChange("secret/db", "label", None, "x" * 1_000)
    for _ in range(3):
        await lab.store.commit(Write((), (build_entry("secret.label", "secret/db", "", change),)))
    page = await AuditQuery(lab.requests).read(AUDITOR, AuditFilter(action="secret.label"))
    assert len(page["entries"]) == 2
    assert await list_actions(lab, action="secret.label") == ["secret.label"] * 3
