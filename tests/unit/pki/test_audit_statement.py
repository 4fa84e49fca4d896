"""Tests signed audit checkpoints: only a signature by a manager of this cluster is accepted."""

import base64
import json
from datetime import timedelta
from typing import Any

import msgspec
import pytest

from strongroom.cluster.host.system import Clock
from strongroom.cluster.pki.audit_statement import (
    MAX_BYTES,
    AuditStatement,
    StatedHead,
    sign,
    verify_statement,
)
from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import TRUST_DOMAIN, ClusterAuthority, Credential
from tests.harness.fakes.clock import ManualClock


@pytest.fixture(scope="module")
def authority() -> ClusterAuthority:
    return ClusterAuthority()


def build_statement(**changed: Any) -> AuditStatement:
    defaults: dict[str, Any] = {
        "cluster_id": "c1",
        "trust_domain": TRUST_DOMAIN,
        "manager_id": "m1",
        "at": Clock().now_s(),
        "incarnation_counter": 1,
        "incarnation_unique": "first",
        "revision": 7,
        "checkpoint": 0,
        "chains": (StatedHead("audit/m1/b1/0", 3, "ab" * 32),),
    }
    return AuditStatement(**(defaults | changed))


def sign_statement(authority: ClusterAuthority, credential: Credential, **changed: Any) -> bytes:
    return sign(
        build_statement(**changed), credential.key_pem, credential.chain_pem, authority.root_der
    )


def verify_file(authority: ClusterAuthority, file: bytes) -> AuditStatement:
    return verify_statement(file, authority.control_der, TRUST_DOMAIN)


def test_checkpoint_signed_by_a_manager_verifies_and_includes_its_certificate_chain(
    authority: ClusterAuthority,
) -> None:
    file = sign_statement(authority, authority.issue(Kind.MANAGER, "m1"), at=1.5e9 + 0.125)
    with pytest.raises(PermissionDenied, match="was not valid"):
        verify_file(authority, file)
    statement = build_statement()
    file = sign_statement(authority, authority.issue(Kind.MANAGER, "m1"), at=statement.at)
    assert verify_file(authority, file) == statement
    certificates = json.loads(file)["signatures"][0]["certificates"]
    assert [base64.b64decode(der) for der in certificates[1:]] == [
        *authority.control_der,
        authority.root_der,
    ]


def test_audit_checkpoint_still_verifies_after_its_signing_certificate_expires(
    authority: ClusterAuthority,
):
    """Certificates are short-lived, so they need only have been valid at the time of signing."""
    past = ManualClock(Clock().now() - timedelta(days=2))
    credential = authority.issue(Kind.MANAGER, "m1", clock=past)
    then = past.now_s()
    assert verify_file(authority, sign_statement(authority, credential, at=then)).at == then
    with pytest.raises(PermissionDenied, match="was not valid"):
        verify_file(authority, sign_statement(authority, credential))


@pytest.mark.threat("T-55")
@pytest.mark.parametrize("field", AuditStatement.__struct_fields__)
def test_changing_any_byte_of_an_audit_checkpoint_field_invalidates_the_signature(
    authority: ClusterAuthority, field: str
) -> None:
    file = json.loads(sign_statement(authority, authority.issue(Kind.MANAGER, "m1")))
    payload = base64.b64decode(file["payload"])
    verify_file(authority, json.dumps(file).encode())
    start = payload.index(b'"%b":' % field.encode()) + len(field) + 3
    fields = AuditStatement.__struct_fields__
    later = fields[fields.index(field) + 1 :]
    end = payload.index(b',"%b":' % later[0].encode()) if later else len(payload) - 1
    for place in range(start, end):
        changed = payload[:place] + bytes([payload[place] ^ 1]) + payload[place + 1 :]
        file["payload"] = base64.b64encode(changed).decode()
        with pytest.raises(PermissionDenied, match="signature does not match"):
            verify_file(authority, json.dumps(file).encode())


@pytest.mark.threat("T-55")
@pytest.mark.parametrize("kind", [Kind.NODE, Kind.OPERATOR, Kind.SERVICE])
def test_audit_checkpoint_signed_by_a_non_manager_is_refused(
    authority: ClusterAuthority, kind: Kind
):
    file = sign_statement(authority, authority.issue(kind, "m1"))
    with pytest.raises(PermissionDenied):
        verify_file(authority, file)
    assert (
        verify_file(
            authority, sign_statement(authority, authority.issue(Kind.MANAGER, "m1"))
        ).revision
        == 7
    )


@pytest.mark.threat("T-55")
def test_audit_checkpoint_signed_by_the_wrong_manager_or_cluster_is_refused(
    authority: ClusterAuthority,
) -> None:
    other = ClusterAuthority()
    file = sign_statement(other, other.issue(Kind.MANAGER, "m1"))
    with pytest.raises(PermissionDenied, match="not of this cluster"):
        verify_file(authority, file)
    assert verify_file(other, file).manager_id == "m1"
    credential = authority.issue(Kind.MANAGER, "m2")
    for changed in ({}, {"manager_id": "m2", "trust_domain": "elsewhere"}):
        with pytest.raises(PermissionDenied, match="another manager"):
            verify_file(authority, sign_statement(authority, credential, **changed))
    assert (
        verify_file(authority, sign_statement(authority, credential, manager_id="m2")).revision == 7
    )
    with pytest.raises(PermissionDenied, match="not signed by a manager"):
        verify_statement(
            sign_statement(authority, credential, manager_id="m2"),
            authority.control_der,
            "elsewhere",
        )


@pytest.mark.threat("T-55")
def test_audit_checkpoint_with_changed_payload_type_or_certificate_is_refused(
    authority: ClusterAuthority,
):
    """Anybody who has a checkpoint file can edit its declared payload type or its certificate.
    Verification must then fail, or a signature could be passed off as having another purpose or
    signer.
    """
    file = json.loads(sign_statement(authority, authority.issue(Kind.MANAGER, "m1")))
    renamed = {**file, "payloadType": "application/json"}
    with pytest.raises(InvalidRequest):
        verify_file(authority, json.dumps(renamed).encode())
    bare = authority.issue(Kind.MANAGER, "m1")
    file["signatures"][0]["certificates"][0] = base64.b64encode(bare.der).decode()
    with pytest.raises(PermissionDenied, match="signature does not match"):
        verify_file(authority, json.dumps(file).encode())


def test_malformed_audit_checkpoint_file_is_refused(authority: ClusterAuthority) -> None:
    credential = authority.issue(Kind.MANAGER, "m1")
    file = json.loads(sign_statement(authority, credential))
    twice = build_statement().chains * 2
    for broken in (
        b"",
        b"[" * 3000,
        b"{}",
        b"\xff",
        json.dumps({**file, "signatures": file["signatures"] * 2}).encode(),
        json.dumps({**file, "signatures": []}).encode(),
        json.dumps({**file, "signatures": [{"sig": "", "certificates": []}]}).encode(),
        b" " * MAX_BYTES + json.dumps(file).encode(),
        sign_statement(authority, credential, chains=twice),
        sign(
            msgspec.structs.replace(build_statement(), format=2),
            credential.key_pem,
            credential.chain_pem,
            authority.root_der,
        ),
    ):
        with pytest.raises(InvalidRequest):
            verify_file(authority, broken)
