"""Comparing the store with a signed checkpoint detects a rollback, without false alarms."""

from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from strongroom.cluster.engine.interface import Delete, Operation, Put
from strongroom.cluster.features.audit_reports.operations import (
    AuditFilter,
    AuditQuery,
    AuditStatements,
)
from strongroom.cluster.pki import audit_statement
from strongroom.cluster.protocol.errors import AuditChainBroken, InvalidRequest, PermissionDenied
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.audit_trim import AuditTrim
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.steps import Replace, Write
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, TRUST_DOMAIN, ControlLab
from tests.unit.features.audit_reports.reading import (
    Changes,
    Signer,
    build_statements,
    compare_checkpoint,
    join_problems,
)

Rows = dict[bytes, bytes]


@pytest.fixture
def signer(lab: ControlLab) -> Signer:
    return Signer(lab)


@pytest.fixture
def statements(lab: ControlLab, signer: Signer) -> AuditStatements:
    return build_statements(lab.store, lab, signer)


async def read_rows(stores: StoreFixture) -> Rows:
    rows: Rows = {}
    after: bytes | None = None
    while True:
        page = await stores.engine.list_page(b"", after=after)
        rows |= {entry.key: entry.value for entry in page.entries}
        if not page.more:
            return rows
        after = page.entries[-1].key


async def restore_rows(stores: StoreFixture, old: Rows) -> None:
    """Reset the whole database, including the audit log, to the previously saved rows `old`."""
    now = await read_rows(stores)
    changes: list[Operation] = [Delete(key) for key in now.keys() - old.keys()]
    changes += [Put(key, value) for key, value in old.items() if now.get(key) != value]
    assert changes
    for change in changes:
        await stores.write_raw(change)


async def test_writes_after_a_signed_checkpoint_do_not_fail_verification(
    lab: ControlLab, second: ControlLab, statements: AuditStatements
) -> None:
    await lab.create_secret("a")
    await second.create_secret("b")
    file = await statements.make(AUDITOR)
    for number in range(3):
        await lab.create_secret(f"c{number}")
    verdict = await compare_checkpoint(statements, file)
    assert verdict["whole"], verdict["wrong"]
    assert verdict["compared"]["chains"] >= 2
    assert verdict["compared"]["forgotten"] == []


@pytest.mark.threat("T-55")
@pytest.mark.control(
    "T-55", without="cluster/features/audit_reports/operations.py::AuditStatements"
)
async def test_signed_checkpoint_reveals_a_rollback_of_both_store_and_audit_log(
    lab: ControlLab, stores: StoreFixture, statements: AuditStatements, signer: Signer
) -> None:
    """If records and audit log are rolled back together, they still agree with each other. Only a
    checkpoint kept elsewhere can reveal the rollback.
    """
    await lab.create_secret("a")
    old = await read_rows(stores)
    await lab.create_secret("b")
    file = await statements.make(AUDITOR)
    await restore_rows(stores, old)
    later = ControlLab(stores, await stores.open("m1", "b9"))
    for number in range(5):
        await later.create_secret(f"c{number}")
    restarted = build_statements(later.store, later, signer)
    without = cast("dict[str, Any]", await restarted.audit.verify(AUDITOR))
    assert without["whole"], without["wrong"]
    verdict = await compare_checkpoint(restarted, file)
    assert not verdict["whole"]
    assert "but the signed checkpoint has them" in join_problems(verdict)


@pytest.mark.threat("T-55")
@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"revision": 2**40}, "the store was rolled back: it is at revision"),
        ({"incarnation_counter": 2}, "an earlier incarnation"),
        ({"incarnation_unique": "other"}, "an earlier incarnation"),
        ({"checkpoint": 9}, "rolled back to before a trim in the signed checkpoint"),
    ],
)
async def test_audit_checkpoint_newer_than_the_store_reveals_a_store_rollback(
    lab: ControlLab, statements: AuditStatements, signer: Signer, changes: Changes, message: str
) -> None:
    await lab.create_secret("a")
    assert (await compare_checkpoint(statements, await statements.make(AUDITOR)))["whole"]
    signer.changes = changes
    verdict = await compare_checkpoint(statements, await statements.make(AUDITOR))
    assert message in join_problems(verdict)


async def test_audit_checkpoint_still_verifies_after_a_restore_that_lost_no_audit_entries(
    lab: ControlLab, statements: AuditStatements
) -> None:
    """Revision numbers restart after a restore. So verification ignores the checkpoint's revision,
    and compares only the hash chains of the audit log.
    """
    file = await statements.make(AUDITOR)
    stored = lab.view.cluster.get(CLUSTER_ID)
    assert stored is not None
    restored = msgspec.structs.replace(stored.record, incarnation_counter=9)
    await lab.store.commit(Write((Replace(stored, restored),)))
    assert (await compare_checkpoint(statements, file))["whole"]


@pytest.mark.threat("T-55")
async def test_audit_record_whose_digest_differs_from_a_signed_checkpoint_is_reported(
    lab: ControlLab, statements: AuditStatements, signer: Signer
) -> None:
    """An attacker with the store's keys can rewrite the audit log, but not a checkpoint saved
    earlier. A hash that differs between the two is therefore evidence of tampering.
    """
    await lab.create_secret("a")
    whole = await statements.make(AUDITOR)
    proven = audit_statement.verify_statement(whole, [signer.control], TRUST_DOMAIN)
    head = msgspec.structs.replace(proven.chains[0], digest="00" * 32)
    signer.changes = {"chains": (head, *proven.chains[1:])}
    verdict = await compare_checkpoint(statements, await statements.make(AUDITOR))
    assert f"link {head.last_link} of {head.chain} is not the one" in join_problems(verdict)
    assert (await compare_checkpoint(statements, whole))["whole"]


async def test_signed_checkpoint_still_verifies_after_the_audit_is_trimmed(
    lab: ControlLab, stores: StoreFixture, statements: AuditStatements, tmp_path: Path
) -> None:
    trim = AuditTrim(lab.store, stores.clock, stores.entropy, tmp_path / "audit", ManagerId("m1"))
    await lab.create_secret("a")
    files = [await statements.make(AUDITOR)]
    await trim.trim((), _build_entry)
    files.append(await statements.make(AUDITOR))
    await lab.create_secret("b")
    await trim.trim((), _build_entry)
    for file in files:
        verdict = await compare_checkpoint(statements, file)
        assert verdict["whole"], verdict["wrong"]
        assert verdict["compared"]["forgotten"] == []


async def test_audit_checkpoint_still_verifies_after_a_manager_restarts_and_trims_the_log(
    lab: ControlLab,
    stores: StoreFixture,
    statements: AuditStatements,
    signer: Signer,
    tmp_path: Path,
) -> None:
    await lab.create_secret("a")
    file = await statements.make(AUDITOR)
    lab = ControlLab(stores, await stores.open("m1", "b2"))
    trim = AuditTrim(lab.store, stores.clock, stores.entropy, tmp_path / "audit", ManagerId("m1"))
    restarted = build_statements(lab.store, lab, signer)
    await trim.trim((), _build_entry)
    for number in range(3):
        await lab.create_secret(f"b{number}")
        await trim.trim((), _build_entry)
    verdict = await compare_checkpoint(restarted, file)
    assert verdict["whole"], verdict["wrong"]
    assert all("/b1/" in chain for chain in verdict["compared"]["forgotten"])
    assert verdict["compared"]["forgotten"]


@pytest.mark.threat("T-55")
async def test_truncated_checkpoint_or_checkpoint_of_another_cluster_is_refused(
    lab: ControlLab, statements: AuditStatements, signer: Signer
) -> None:
    file = await statements.make(AUDITOR)
    assert (await compare_checkpoint(statements, file))["whole"]
    with pytest.raises(InvalidRequest):
        await compare_checkpoint(statements, file[:-9])
    signer.changes = {"cluster_id": "c2"}
    with pytest.raises(InvalidRequest, match="another cluster"):
        await compare_checkpoint(statements, await statements.make(AUDITOR))


async def test_no_checkpoint_is_signed_for_a_broken_audit_chain(
    lab: ControlLab, stores: StoreFixture, statements: AuditStatements
) -> None:
    await lab.create_secret("a")
    await statements.make(AUDITOR)
    for number in range(4):
        await lab.store.commit(Write((), (_build_entry(str(number)),)))
    stream = next(iter(lab.view.audit_streams))
    await stores.write_raw(Delete(stores.keyring.stream_key(stream, 1)))
    with pytest.raises(AuditChainBroken, match="no checkpoint is signed"):
        await statements.make(AUDITOR)


async def test_checkpoints_require_admin_or_auditor_and_are_audited(
    lab: ControlLab, statements: AuditStatements
) -> None:
    for ask in (statements.make(DEPLOYER), statements.compare(DEPLOYER, b"")):
        with pytest.raises(PermissionDenied):
            await ask
    await statements.compare(ADMIN, await statements.make(AUDITOR))
    page = await AuditQuery(lab.requests).read(ADMIN, AuditFilter(resource="audit"))
    entries = cast("list[dict[str, Any]]", page["entries"])
    logged = [(entry["action"], entry["detail"]) for entry in entries]
    assert logged[:2] == [
        ("audit.read", "checkpoint"),
        ("audit.read", "verify against a checkpoint"),
    ]


def _build_entry(detail: str) -> AuditEntry:
    return AuditEntry(
        at=0.0, caller="m1", action="audit.trim", resource="audit", allowed=True, detail=detail
    )
