"""Signed checkpoints against a store: what was cut off together shows, and nothing else does."""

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
from tests.harness.components.stores import StoreLab
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, TRUST_DOMAIN, ControlLab
from tests.unit.features.audit_reports.reading import Changes, Signer, compare, statements_on, words

Rows = dict[bytes, bytes]


@pytest.fixture
def signer(lab: ControlLab) -> Signer:
    return Signer(lab)


@pytest.fixture
def statements(lab: ControlLab, signer: Signer) -> AuditStatements:
    return statements_on(lab.store, lab, signer)


async def rows_of(stores: StoreLab) -> Rows:
    rows: Rows = {}
    after: bytes | None = None
    while True:
        page = await stores.engine.list_page(b"", after=after)
        rows |= {entry.key: entry.value for entry in page.entries}
        if not page.more:
            return rows
        after = page.entries[-1].key


async def put_back(stores: StoreLab, old: Rows) -> None:
    """Make the engine hold what it held, records and chains alike."""
    now = await rows_of(stores)
    changes: list[Operation] = [Delete(key) for key in now.keys() - old.keys()]
    changes += [Put(key, value) for key, value in old.items() if now.get(key) != value]
    assert changes
    for change in changes:
        await stores.write_raw(change)


async def test_what_was_written_since_is_no_fault(
    lab: ControlLab, second: ControlLab, statements: AuditStatements
) -> None:
    """Both managers' chains are stated, and go on."""
    await lab.secret("a")
    await second.secret("b")
    file = await statements.make(AUDITOR)
    for number in range(3):
        await lab.secret(f"c{number}")
    verdict = await compare(statements, file)
    assert verdict["whole"], verdict["wrong"]
    assert verdict["compared"]["chains"] >= 2
    assert verdict["compared"]["forgotten"] == []


@pytest.mark.threat("T-55")
@pytest.mark.control(
    "T-55", without="cluster/features/audit_reports/operations.py::AuditStatements"
)
async def test_store_that_was_put_back_with_its_audit_is_found(
    lab: ControlLab, stores: StoreLab, statements: AuditStatements, signer: Signer
) -> None:
    """Records and chains of one earlier moment contradict each other in nothing: without the
    statement, a manager that starts on them calls them whole, however much is written later."""
    await lab.secret("a")
    old = await rows_of(stores)
    await lab.secret("b")
    file = await statements.make(AUDITOR)
    await put_back(stores, old)
    later = ControlLab(stores, await stores.open("m1", "b9"))
    for number in range(5):
        await later.secret(f"c{number}")
    restarted = statements_on(later.store, later, signer)
    without = cast("dict[str, Any]", await restarted.audit.verify(AUDITOR))
    assert without["whole"], without["wrong"]
    verdict = await compare(restarted, file)
    assert not verdict["whole"]
    assert "but the signed checkpoint has them" in words(verdict)


@pytest.mark.threat("T-55")
@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"revision": 2**40}, "the store was rolled back: it is at revision"),
        ({"incarnation_counter": 2}, "an earlier incarnation"),
        ({"incarnation_unique": "other"}, "an earlier incarnation"),
        ({"checkpoint": 9}, "rolled back to before a trim in the signed checkpoint"),
    ],
)
async def test_statement_of_a_later_point_says_that_the_store_went_back(
    lab: ControlLab, statements: AuditStatements, signer: Signer, changes: Changes, said: str
) -> None:
    await lab.secret("a")
    assert (await compare(statements, await statements.make(AUDITOR)))["whole"]
    signer.changes = changes
    verdict = await compare(statements, await statements.make(AUDITOR))
    assert said in words(verdict)


async def test_later_life_with_all_that_was_stated_is_whole(
    lab: ControlLab, statements: AuditStatements
) -> None:
    """Revisions count anew after a restore, so only what the chains hold is compared."""
    file = await statements.make(AUDITOR)
    stored = lab.view.cluster.get(CLUSTER_ID)
    assert stored is not None
    life = msgspec.structs.replace(stored.record, incarnation_counter=9)
    await lab.store.commit(Write((Replace(stored, life),)))
    assert (await compare(statements, file))["whole"]


@pytest.mark.threat("T-55")
async def test_link_that_reads_otherwise_is_found(
    lab: ControlLab, statements: AuditStatements, signer: Signer
) -> None:
    """Who holds the keys rewrites a chain; what was stated before does not follow."""
    await lab.secret("a")
    whole = await statements.make(AUDITOR)
    proven = audit_statement.verify_statement(whole, [signer.control], TRUST_DOMAIN)
    head = msgspec.structs.replace(proven.chains[0], digest="00" * 32)
    signer.changes = {"chains": (head, *proven.chains[1:])}
    verdict = await compare(statements, await statements.make(AUDITOR))
    assert f"link {head.last_link} of {head.chain} is not the one" in words(verdict)
    assert (await compare(statements, whole))["whole"]


async def test_trimmed_links_are_behind_the_checkpoint(
    lab: ControlLab, stores: StoreLab, statements: AuditStatements, tmp_path: Path
) -> None:
    """Right at the checkpoint, and one trim and some writes later."""
    trim = AuditTrim(lab.store, stores.clock, stores.entropy, tmp_path / "audit", ManagerId("m1"))
    await lab.secret("a")
    files = [await statements.make(AUDITOR)]
    await trim.trim((), _entry)
    files.append(await statements.make(AUDITOR))
    await lab.secret("b")
    await trim.trim((), _entry)
    for file in files:
        verdict = await compare(statements, file)
        assert verdict["whole"], verdict["wrong"]
        assert verdict["compared"]["forgotten"] == []


async def test_chain_that_ended_and_was_trimmed_is_told_and_no_fault(
    lab: ControlLab, stores: StoreLab, statements: AuditStatements, signer: Signer, tmp_path: Path
) -> None:
    """Of an earlier boot; before the trims that forget it, its loss would be a fault."""
    await lab.secret("a")
    file = await statements.make(AUDITOR)
    lab = ControlLab(stores, await stores.open("m1", "b2"))
    trim = AuditTrim(lab.store, stores.clock, stores.entropy, tmp_path / "audit", ManagerId("m1"))
    restarted = statements_on(lab.store, lab, signer)
    await trim.trim((), _entry)
    for number in range(3):
        await lab.secret(f"b{number}")
        await trim.trim((), _entry)
    verdict = await compare(restarted, file)
    assert verdict["whole"], verdict["wrong"]
    assert all("/b1/" in chain for chain in verdict["compared"]["forgotten"])
    assert verdict["compared"]["forgotten"]


@pytest.mark.threat("T-55")
async def test_statement_of_another_cluster_and_of_nobody_is_refused(
    lab: ControlLab, statements: AuditStatements, signer: Signer
) -> None:
    file = await statements.make(AUDITOR)
    assert (await compare(statements, file))["whole"]
    with pytest.raises(InvalidRequest):
        await compare(statements, file[:-9])
    signer.changes = {"cluster_id": "c2"}
    with pytest.raises(InvalidRequest, match="another cluster"):
        await compare(statements, await statements.make(AUDITOR))


async def test_nothing_is_signed_that_contradicts_itself(
    lab: ControlLab, stores: StoreLab, statements: AuditStatements
) -> None:
    await lab.secret("a")
    await statements.make(AUDITOR)
    for number in range(4):
        await lab.store.commit(Write((), (_entry(str(number)),)))
    stream = next(iter(lab.view.audit_streams))
    await stores.write_raw(Delete(stores.keyring.stream_key(stream, 1)))
    with pytest.raises(AuditChainBroken, match="no checkpoint is signed"):
        await statements.make(AUDITOR)


async def test_admins_and_auditors_alone_and_on_record(
    lab: ControlLab, statements: AuditStatements
) -> None:
    for ask in (statements.make(DEPLOYER), statements.compare(DEPLOYER, b"")):
        with pytest.raises(PermissionDenied):
            await ask
    await statements.compare(ADMIN, await statements.make(AUDITOR))
    page = await AuditQuery(lab.requests).read(ADMIN, AuditFilter(resource="audit"))
    entries = cast("list[dict[str, Any]]", page["entries"])
    told = [(entry["action"], entry["detail"]) for entry in entries]
    assert told[:2] == [
        ("audit.read", "checkpoint"),
        ("audit.read", "verify against a checkpoint"),
    ]


def _entry(detail: str) -> AuditEntry:
    return AuditEntry(
        at=0.0, caller="m1", action="audit.trim", resource="audit", allowed=True, detail=detail
    )
