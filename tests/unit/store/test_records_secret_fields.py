"""Secret fields of records keep their released encoding, and never appear in logs."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
import structlog

from strongroom.cluster.control.rules.conversions.parked_rights import ParkedKeys
from strongroom.cluster.logs import configure_logs
from strongroom.cluster.protocol.errors import OpenFailed
from strongroom.cluster.protocol.secret_bytes import SecretBytes, SecretText
from strongroom.cluster.store.records import cluster, codec
from strongroom.cluster.store.records.directory import Directory
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import SecretValueRecord
from tests.harness.documentation.declared_fields import list_fields
from tests.harness.security.leaks import list_encodings

KEY = b'\x00\xffa key\'s "content"\x80'
TEXT = "a client's secret"
SECRET = SecretBytes(KEY)

UNLOCK = {"name": "a", "public_key": b"p", "verifier": KEY, "created_at": 1.0, "created_by": "b"}
RECOVERY = {"id": "k", "public_key": b"p", "proof_key": KEY, "created_at": 1.0, "created_by": "b"}
FORMER = {
    "replaced_at": 1.0, "as_of": 1.0, "incarnation_counter": 1, "incarnation_unique": "u",
    "last_links": {}, "checkpoint_number": 0, "checkpoint_digest": b"", "control": (),
    "root_key_ids": (), "index_key": KEY,
}  # fmt: skip
CLUSTER = {
    "id": "c", "cluster_id": "c", "trust_domain": "t", "created_at": 1.0, "incarnation_counter": 1,
    "incarnation_unique": "u", "unlock_verifier": KEY, "unlock_keys": [UNLOCK],
    "waiting_unlock_keys": [UNLOCK], "former_authorities": [FORMER],
}  # fmt: skip
SIGN_ON = {
    "id": "p", "issuer": "i", "client_id": "c", "name_claim": "n", "groups_claim": "g",
    "ttl_s": 1.0,
}  # fmt: skip
DIRECTORY = {
    "urls": (), "preset": "ad", "base": "b", "group_base": "g", "name_attribute": "n",
    "reader": "r", "reader_password": KEY, "max_failures": 1,
}  # fmt: skip
STORED = [
    (Kind.AUTHORITY, {"id": "a", "role": "root", "certificate": b"c", "private_key": KEY}),
    (Kind.CLUSTER, CLUSTER),
    (Kind.RECOVERY_KEY, RECOVERY),
    (Kind.ROOT_KEY, {"id": "r", "key": KEY, "replaced_at": 1.0}),
    (Kind.SECRET_VALUE, {"id": "s/1", "value": KEY}),
    (Kind.SIGN_ON, SIGN_ON),
    (Kind.SIGN_ON, {**SIGN_ON, "client_secret": TEXT}),
    (Kind.SIGN_ON, {**SIGN_ON, "directory": DIRECTORY}),
]
"""Records with secret fields, in the stored form, where those fields are `bytes` and `str`."""
RELEASED = json.loads((Path(__file__).parents[2] / "vectors/records_with_keys_v5.json").read_text())
"""The records of `STORED`, as release 0.5.0 encoded them."""

NOT_SECRET = re.compile(
    r"public_key|certificate|anchor|\.control|digest|\.sealed|\.reply|\.answer|\.writes|\.present"
)
"""Fields of type `bytes` that are public, one-way, or encrypted for somebody else."""


def decode_fields(kind: Kind, fields: dict[str, object]) -> object:
    return codec.decode(kind, msgspec.msgpack.encode(fields))


def test_records_with_secret_fields_keep_the_encoding_of_earlier_releases() -> None:
    for (kind, fields), released in zip(STORED, RELEASED["records"], strict=True):
        record = codec.decode(kind, bytes.fromhex(released))
        assert record == decode_fields(kind, fields)
        assert codec.encode(record).hex() == released


def test_secret_fields_decode_to_their_stored_values() -> None:
    assert decode_fields(*STORED[4]) == SecretValueRecord(id="s/1", value=SECRET)
    assert decode_fields(*STORED[4]) != SecretValueRecord(id="s/1", value=SecretBytes(b"other"))
    assert decode_fields(*STORED[5]).client_secret is None
    assert decode_fields(*STORED[6]).client_secret == SecretText(TEXT.encode())
    assert decode_fields(*STORED[7]).directory == Directory(
        **{**DIRECTORY, "reader_password": SECRET}
    )


def test_unlock_and_recovery_keys_are_read_from_the_json_of_earlier_releases() -> None:
    released = msgspec.json.encode({"unlock_keys": [UNLOCK], "recovery_keys": [RECOVERY]}).decode()
    parked = ParkedKeys(
        (cluster.UnlockKeyEntry(**{**UNLOCK, "verifier": SECRET}),),
        (cluster.RecoveryKeyRecord(**{**RECOVERY, "proof_key": SECRET}),),
    )
    assert codec.decode_nested(released, ParkedKeys) == parked


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        *((Kind.SECRET_VALUE, {"id": "s/1", "value": wrong}) for wrong in ("text", 7, [1], None)),
        (Kind.SIGN_ON, {**SIGN_ON, "client_secret": b"bytes"}),
    ],
)
def test_secret_field_of_the_wrong_type_fails_to_decode(
    kind: Kind, fields: dict[str, object]
) -> None:
    with pytest.raises(OpenFailed):
        decode_fields(kind, fields)


@pytest.fixture
def own_logs(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr("strongroom.cluster.logs.configure_library_logs", lambda *_: None)
    before = structlog.get_config()
    yield
    structlog.configure(**before)


@pytest.mark.threat("T-49")
@pytest.mark.usefixtures("own_logs")
@pytest.mark.parametrize("log_format", ["json", "text"])
def test_logging_the_fields_of_a_record_shows_no_key(
    capfd: pytest.CaptureFixture[str], log_format: str
) -> None:
    def find_secrets() -> set[bytes]:
        logged = capfd.readouterr().err.encode()
        assert b"planted" in logged
        return {
            form for form in list_encodings(KEY) | list_encodings(TEXT.encode()) if form in logged
        }

    configure_logs(log_format)
    log = structlog.get_logger()
    for kind, fields in STORED:
        record = decode_fields(kind, fields)
        log.info("planted", record=record, **msgspec.structs.asdict(record))
        assert find_secrets() == set(), kind
        if fields is not SIGN_ON:
            log.info("planted", **fields)
            assert find_secrets(), "the control: the same line with plain fields"


def test_binary_record_fields_use_the_secret_bytes_type_unless_known_to_be_public() -> None:
    plain = [
        declared.path
        for kind, record in codec.RECORD_TYPES.items()
        for declared in list_fields(record, kind.value)
        if "BytesType" in (shape := repr(declared.field.type)) and "StructType" not in shape
    ]
    assert "authority.certificate" in plain
    assert [path for path in plain if not NOT_SECRET.search(path)] == [], "is it a `SecretBytes`?"
