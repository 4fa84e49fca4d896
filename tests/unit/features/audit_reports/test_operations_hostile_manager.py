"""A compromised manager can rewrite the audit log, but an earlier checkpoint reveals it.

A manager has the store's encryption keys, so it can forge a hash chain that still verifies. It
cannot change a signed checkpoint that is kept elsewhere.
"""

from typing import Any, cast

import msgspec
import pytest

from strongroom.cluster.engine.interface import Put
from strongroom.cluster.features.audit_reports.operations import AuditFilter, AuditQuery
from strongroom.cluster.seal.envelope import seal_record
from strongroom.cluster.store.audit_chain import AUDIT_KIND, ChainHead, open_audit_record
from strongroom.cluster.store.records.audit import AuditEntry, AuditRecord
from strongroom.cluster.store.records.codec import encode
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import AUDITOR, ControlLab
from tests.unit.features.audit_reports.reading import (
    Signer,
    build_statements,
    compare_checkpoint,
    join_problems,
)

SECRET_NAME = "its-deed"


async def read_chain(stores: StoreFixture, stream: str) -> list[AuditRecord]:
    """Read and decrypt all records of an audit chain directly from the storage engine."""
    links: list[AuditRecord] = []
    while True:
        entry = await stores.engine.read(stores.keyring.stream_key(stream, len(links) + 1))
        if entry is None:
            return links
        links.append(open_audit_record(stores.keyring, stream, entry))


def forge_caller(entries: tuple[AuditEntry, ...]) -> tuple[AuditEntry, ...]:
    """Return a copy of the audit entries that blames somebody else for the secret `SECRET_NAME`."""
    return tuple(
        msgspec.structs.replace(entry, caller="somebody else")
        if SECRET_NAME in entry.resource
        else entry
        for entry in entries
    )


async def rewrite_chain(stores: StoreFixture, stream: str) -> None:
    """Falsify who created a secret in the audit log, as a compromised manager could.

    The records of the hash chain `stream` are hashed and encrypted again, so they still verify.
    """
    links = await read_chain(stores, stream)
    head = ChainHead(links[0].manager_id, links[0].boot, links[0].lane)
    for old in links:
        new = head.build_next_record(forge_caller(old.entries), old.writes)
        head = head.after(new)
        key = stores.keyring.stream_key(stream, new.sequence)
        sealed = seal_record(
            stores.keyring, kind=AUDIT_KIND, engine_key=key, generation=new.sequence,
            plaintext=encode(new), entropy=stores.entropy,
        )  # fmt: skip
        await stores.write_raw(Put(key, sealed))


async def find_creators(lab: ControlLab) -> set[str]:
    """Return the callers that the audit log names as creators of the secret `SECRET_NAME`."""
    page = await AuditQuery(lab.requests).read(AUDITOR, AuditFilter(resource="secret"))
    entries = cast("list[dict[str, Any]]", page["entries"])
    return {entry["caller"] for entry in entries if SECRET_NAME in entry["resource"]}


@pytest.mark.threat("T-56")
@pytest.mark.control(
    "T-56", without="cluster/features/audit_reports/operations.py::AuditStatements"
)
async def test_earlier_signed_checkpoint_reveals_a_rewritten_audit_chain(
    lab: ControlLab, second: ControlLab, stores: StoreFixture
) -> None:
    """A compromised manager can rewrite its audit records and recompute their hashes, so that
    ordinary verification passes. Only a checkpoint signed before the rewrite still has the original
    hash.
    """
    await second.create_secret(SECRET_NAME)
    await lab.create_secret("another")
    signer = Signer(lab)
    kept = await build_statements(lab.store, lab, signer).make(AUDITOR)
    (creator,) = await find_creators(lab)
    streams = [stream for stream in lab.view.audit_streams if "/m2/" in stream]
    assert streams
    for stream in streams:
        await rewrite_chain(stores, stream)
    honest = ControlLab(stores, await stores.open("m3", "b3"))
    assert await find_creators(honest) == {"somebody else"} != {creator}
    statements = build_statements(honest.store, honest, signer)
    without = cast("dict[str, Any]", await statements.audit.verify(AUDITOR))
    assert without["whole"], without["wrong"]
    verdict = await compare_checkpoint(statements, kept)
    assert not verdict["whole"]
    assert any(
        f"of {stream} is not the one in the signed" in join_problems(verdict) for stream in streams
    )


@pytest.mark.threat("T-56")
async def test_audit_checkpoint_cannot_reveal_tampering_from_before_it_was_signed(
    lab: ControlLab, second: ControlLab, stores: StoreFixture
) -> None:
    """This is a known limit: a checkpoint reveals only changes made after it was signed."""
    await second.create_secret(SECRET_NAME)
    for stream in [stream for stream in lab.view.audit_streams if "/m2/" in stream]:
        await rewrite_chain(stores, stream)
    honest = ControlLab(stores, await stores.open("m3", "b3"))
    statements = build_statements(honest.store, honest, Signer(lab))
    assert (await compare_checkpoint(statements, await statements.make(AUDITOR)))["whole"]
