"""Helpers that read the audit log, its archives and its signed checkpoints."""

from datetime import timedelta
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.cluster.control.duties.audit_expiry import AuditExpiry
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.refusals import Refusals
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.features.audit_reports.operations import (
    AuditArchives,
    AuditFilter,
    AuditQuery,
    AuditStatements,
)
from strongroom.cluster.pki import audit_statement, csr
from strongroom.cluster.pki.audit_statement import AuditStatement
from strongroom.cluster.pki.ca import Authority, issue_leaf
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.identity import Kind as IdentityKind
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store import batch
from strongroom.cluster.store.audit_trim import AuditTrim
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.cluster import AuthorityRecord
from strongroom.cluster.store.sealed_store import SealedStore
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import AUDITOR, MANAGER, TRUST_DOMAIN, ControlLab

DAY_S = 86_400.0
Changes = dict[str, Any]


class Archive:
    """Creates and verifies the audit archive files of one manager."""

    def __init__(self, lab: ControlLab, stores: StoreFixture, directory: Path) -> None:
        self.lab = lab
        self.directory = directory / "audit"
        identity = SpiffeId(TRUST_DOMAIN, Kind.MANAGER, MANAGER)
        own = Principal(identity, str(identity), Role.MANAGER)
        self.archives = AuditArchives(lab.requests, self.directory, ManagerId(MANAGER))
        self.expiry = AuditExpiry(lab.requests, self.directory, own, 30 * DAY_S)
        self._trim = AuditTrim(
            lab.store, stores.clock, stores.entropy, self.directory, ManagerId(MANAGER)
        )

    async def export(self, secret: str) -> Path:
        """Create a secret to produce an audit entry, archive the audit log, and return the file's
        path.
        """
        await self.lab.create_secret(secret, b"CANARY-7f3a")
        checkpoint = await self._trim.trim((), _build_entry)
        return self.directory / checkpoint.export

    async def verify_files(self) -> dict[str, dict[str, Any]]:
        response = cast("dict[str, Any]", await self.archives.verify())
        assert response["whole"] == all(
            report["verdict"] == "whole" for report in response["archives"]
        )
        return {report["name"]: report for report in response["archives"]}


def _build_entry(detail: str) -> AuditEntry:
    return AuditEntry(
        at=0.0, caller="m1", action="audit.trim", resource="audit", allowed=True, detail=detail
    )


def write_entries_without(monkeypatch: pytest.MonkeyPatch, **empty: object) -> None:
    """Make stores leave the fields in `empty` out of audit entries, as older formats did."""
    redact = batch.redact_entries

    def strip(entries: tuple[AuditEntry, ...]) -> tuple[AuditEntry, ...]:
        return tuple(msgspec.structs.replace(entry, **empty) for entry in redact(entries))

    monkeypatch.setattr(batch, "redact_entries", strip)


async def read_audit_entries(
    audit: AuditQuery,
    principal: Principal = AUDITOR,
    **filters: Any,
) -> list[dict[str, Any]]:
    """Return the audit entries that match the filters, from all pages."""
    paging = {key: filters.pop(key) for key in ("newest", "limit") if key in filters}
    found: list[dict[str, Any]] = []
    cursor: int | None = None
    while True:
        page = cast(
            "dict[str, Any]",
            await audit.read(principal, AuditFilter(**filters), cursor=cursor, **paging),
        )
        found += page["entries"]
        cursor = page["next"]
        if cursor is None:
            return found


class Signer:
    """Signs audit checkpoints as manager m1, with a certificate from the cluster's CA."""

    def __init__(self, lab: ControlLab) -> None:
        authority = get_authority(lab, "control")
        self.control = authority.certificate
        self._root = get_authority(lab, "root").certificate
        held = Authority.from_der(authority.certificate, authority.private_key)
        key = csr.new_key()
        leaf = issue_leaf(
            held, key.public_key(), SpiffeId(TRUST_DOMAIN, IdentityKind.MANAGER, "m1"),
            timedelta(hours=1), lab.clock, lab.entropy,
        )  # fmt: skip
        self._key = csr.key_to_pem(key)
        self._chain = leaf.public_bytes(Encoding.PEM)
        self.changes: Changes = {}

    def __call__(self, statement: AuditStatement) -> bytes:
        """Sign an audit checkpoint, after overriding its fields with `self.changes`."""
        stated = msgspec.structs.replace(statement, **self.changes)
        return audit_statement.sign(stated, self._key, self._chain, self._root)


def get_authority(lab: ControlLab, role: str) -> AuthorityRecord:
    stored = lab.view.authorities.get(role)
    assert stored is not None
    return stored.record


def build_statements(store: SealedStore, lab: ControlLab, signer: Signer) -> AuditStatements:
    query = AuditQuery(Requests(store, lab.clock, Refusals(lab.clock)))
    return AuditStatements(query, store, lab.clock, ManagerId("m1"), signer)


async def compare_checkpoint(statements: AuditStatements, file: bytes) -> dict[str, Any]:
    return cast("dict[str, Any]", await statements.compare(AUDITOR, file))


def join_problems(verdict: dict[str, Any]) -> str:
    return " | ".join(wrong["what"] for wrong in verdict["wrong"])
