"""Queries of the audit log: order, filters, paging, permissions, and the auditing of reads."""

import asyncio
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import pytest

from strongroom.cluster.control.policy import Role
from strongroom.cluster.engine.interface import Delete, Put
from strongroom.cluster.features.audit_reports import operations as module
from strongroom.cluster.features.audit_reports.operations import AuditFilter, AuditQuery
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied, TooManyRequests
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store import audit_index
from strongroom.cluster.store.audit_trim import AuditTrim
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.steps import Write
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, ControlLab, build_operator
from tests.unit.features.audit_reports.reading import read_audit_entries


@pytest.fixture
async def audit(lab: ControlLab) -> AuditQuery:
    return AuditQuery(lab.requests)


def list_actions(found: list[dict[str, Any]]) -> list[str]:
    return [entry["action"] for entry in found]


async def test_audit_entries_of_all_managers_are_returned_in_commit_order(
    lab: ControlLab, second: ControlLab, audit: AuditQuery
) -> None:
    for number in range(6):
        await (lab if number % 2 else second).create_secret(f"s{number}")
    found = await read_audit_entries(audit, action="secret.create")
    assert [entry["resource"] for entry in found] == [f"secret/s{n}" for n in range(6)]
    assert len({entry["chain"].split("/")[1] for entry in found}) == 2
    backwards = await read_audit_entries(audit, action="secret.create", newest=True)
    assert backwards == found[::-1]


@pytest.mark.parametrize("limit", [1, 2, 1_000])
@pytest.mark.parametrize("scan", [1, 3, 2_000])
@pytest.mark.parametrize("newest", [False, True])
async def test_paging_neither_skips_nor_repeats_audit_entries(
    lab: ControlLab,
    audit: AuditQuery,
    monkeypatch: pytest.MonkeyPatch,
    limit: int,
    scan: int,
    newest: bool,
) -> None:
    for number in range(7):
        await lab.create_secret(f"s{number}")
    monkeypatch.setattr(module, "SCAN_RECORDS", scan)
    found = await read_audit_entries(audit, action="secret", limit=limit, newest=newest)
    expected = [f"secret/s{number}" for number in range(7)]
    assert [entry["resource"] for entry in found] == (expected[::-1] if newest else expected)


async def test_each_audit_filter_selects_only_matching_entries(
    lab: ControlLab, audit: AuditQuery
) -> None:
    await lab.create_secret("db")
    lab.clock.advance(100.0)
    start = lab.clock.now_s()
    context = lab.context()
    await lab.secrets.set_labels(context, "db", LabelChange(add={"a": "b"}))
    with pytest.raises(PermissionDenied):
        await lab.exposure.of_node(DEPLOYER, "n1")
    await lab.refusals.flush(lab.store)
    lab.clock.advance(100.0)
    for filters, expected in (
        ({"action": "secret"}, ["secret.create", "secret.label"]),
        ({"action": "secret.label"}, ["secret.label"]),
        ({"action": "secret.lab"}, []),
        ({"resource": "secret/db"}, ["secret.create", "secret.label"]),
        ({"resource": "secret/d"}, []),
        ({"request_id": context.request_id}, ["secret.label"]),
        ({"caller": "operator/ada", "since": start}, ["secret.label"]),
        ({"caller": "ada", "until": start}, ["secret.create"]),
        ({"caller": "da"}, []),
        ({"refused": True}, ["node.exposure"]),
    ):
        found = await read_audit_entries(audit, **cast("dict[str, Any]", filters))
        assert list_actions(found) == expected, filters


def test_audit_filter_with_invalid_characters_is_refused() -> None:
    with pytest.raises(InvalidRequest):
        AuditFilter(resource="a b\n")


async def test_audit_reads_are_logged_but_identical_reads_only_once_per_interval(
    lab: ControlLab, audit: AuditQuery
) -> None:
    for _ in range(3):
        await read_audit_entries(audit, resource="audit")
    lab.clock.advance(module.AUDIT_INTERVAL_S)
    await read_audit_entries(audit, resource="audit")
    await audit.verify(AUDITOR)
    found = await read_audit_entries(audit, resource="audit", caller="aud")
    assert [entry["detail"] for entry in found] == [
        "read resource=audit",
        "read resource=audit",
        "verify",
        "read caller=aud resource=audit",
    ]


@pytest.mark.threat("T-42")
async def test_deployer_cannot_read_the_audit_and_the_attempt_is_logged(
    lab: ControlLab, audit: AuditQuery
) -> None:
    for ask in (read_audit_entries(audit, DEPLOYER), audit.verify(DEPLOYER)):
        with pytest.raises(PermissionDenied):
            await ask
    await lab.refusals.flush(lab.store)
    (refused,) = await read_audit_entries(audit, ADMIN, refused=True)
    assert refused["action"] == "audit.read"
    assert refused["count"] == 2


@pytest.mark.threat("T-42")
async def test_audit_log_contains_no_secret_value(lab: ControlLab, audit: AuditQuery) -> None:
    await lab.create_secret("db", b"CANARY-7f3a")
    found = await read_audit_entries(audit)
    assert "secret.create" in list_actions(found)
    assert "CANARY" not in repr(found)


async def test_audit_query_omits_entries_that_were_trimmed_from_the_log(
    lab: ControlLab, stores: StoreFixture, audit: AuditQuery, tmp_path: Path
) -> None:
    await lab.create_secret("before")
    assert len(await read_audit_entries(audit, action="secret")) == 1
    trim = AuditTrim(lab.store, stores.clock, stores.entropy, tmp_path / "audit", ManagerId("m1"))
    await trim.trim((), lambda detail: _build_entry("audit.trim", detail))
    await lab.create_secret("behind")
    for reader in (audit, AuditQuery(lab.requests)):
        found = await read_audit_entries(reader, action="secret")
        assert [entry["resource"] for entry in found] == ["secret/behind"]
    assert list_actions(await read_audit_entries(audit, action="audit.trim")) == ["audit.trim"]
    verdict = cast("dict[str, Any]", await audit.verify(ADMIN))
    assert verdict["whole"]
    assert verdict["checkpoint"]["number"] == 1


async def test_verification_of_an_intact_store_counts_the_records_of_all_audit_chains(
    lab: ControlLab, second: ControlLab, audit: AuditQuery
) -> None:
    await lab.create_secret("a")
    await second.create_secret("b")
    verdict = cast("dict[str, Any]", await audit.verify(AUDITOR))
    assert verdict["whole"]
    assert verdict["wrong"] == []
    assert verdict["links"] == sum(chain["last_link"] for chain in verdict["chains"])
    assert {chain["chain"].split("/")[1] for chain in verdict["chains"]} == {"m1", "m2"}


@pytest.mark.threat("T-43")
@pytest.mark.parametrize("damage", ["link removed", "link replaced", "record put back"])
async def test_verification_detects_tampering_with_the_audit_log_or_other_records(
    lab: ControlLab, stores: StoreFixture, audit: AuditQuery, damage: str
) -> None:
    """An attacker with write access to the database needs no encryption key to delete a record,
    copy one over another, or put back an old one. Verification must report each of these.
    """
    await lab.create_secret("db")
    secret = lab.view.secret_by_name("db")
    assert secret is not None
    key = stores.key(Kind.SECRET, secret.record.id)
    old = await stores.entry(key)
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add={"a": "b"}))
    for number in range(4):
        await lab.store.commit(Write((), (_build_entry("x", str(number)),)))
    assert (await audit.verify(AUDITOR))["whole"]
    stream = next(iter(lab.view.audit_streams))
    first, other = (stores.keyring.stream_key(stream, number) for number in (1, 2))
    match damage:
        case "link removed":
            await stores.write_raw(Delete(first))
        case "link replaced":
            await stores.write_raw(Put(first, (await stores.entry(other)).value))
        case _:
            await stores.put_raw(key, old.value)
    verdict = cast("dict[str, Any]", await audit.verify(AUDITOR))
    assert not verdict["whole"]
    kind = "secret" if damage == "record put back" else "audit"
    assert kind in {wrong["kind"] for wrong in verdict["wrong"]}


def _build_entry(action: str, detail: str) -> AuditEntry:
    return AuditEntry(
        at=0.0, caller="m1", action=action, resource="audit", allowed=True, detail=detail
    )


@pytest.mark.threat("T-74")
async def test_admin_can_verify_the_audit_log_while_auditors_flood_the_verification_queue(
    lab: ControlLab,
) -> None:
    """Verifications queue up, because each reads the whole store. Auditors must not be able to lock
    admins out by filling that queue.
    """
    query = AuditQuery(lab.requests)
    auditors = [build_operator(f"aud{number}", Role.AUDITOR) for number in range(9)]
    async with query._verifying:
        tasks = [
            asyncio.create_task(query.verify(auditor)) for auditor in auditors for _ in range(9)
        ]
        await asyncio.sleep(0.1)
        waiting = [task for task in tasks if not task.done()]
        assert len(waiting) == module.VERIFIERS - module.RESERVED
        assert {type(task.exception()) for task in tasks if task.done()} == {TooManyRequests}
        admins = asyncio.create_task(query.verify(ADMIN))
        await asyncio.sleep(0.1)
        assert not admins.done()
    assert (await admins)["whole"]
    await asyncio.gather(*waiting)


async def test_reading_a_busy_log_decrypts_each_record_about_once(lab, audit, monkeypatch):
    records, entries_each = 400, 25
    entry = AuditEntry(at=0.0, caller="m1", action="secret.create", resource="s", allowed=True)
    for _ in range(records):
        await lab.store.commit(Write((), (entry,) * entries_each))
    monkeypatch.setattr(audit_index, "MAX_OPENED", 0)  # as in a log far larger than the cache
    opened = Mock(wraps=audit_index.open_audit_record)
    monkeypatch.setattr(audit_index, "open_audit_record", opened)
    found = await read_audit_entries(audit, action="secret.create")
    assert len(found) == records * entries_each
    assert records <= opened.call_count < 1.5 * records
