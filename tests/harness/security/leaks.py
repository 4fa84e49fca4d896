"""Collects a running cluster's keys and their common encodings, so tests can search for leaks."""

import base64
import json
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from strongroom.cluster.backup.reading import OpenBackup
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from strongroom.cluster.store.records.codec import decode
from strongroom.cluster.store.records.kinds import Kind

if TYPE_CHECKING:
    from tests.harness.clusters.running import RunningCluster

_KINDS_WITHOUT_VALUES = {kind.value for kind in Kind} - {Kind.SECRET_VALUE.value}


def list_encodings(value: bytes) -> set[bytes]:
    """Return the encodings in which a value could leak: raw, hex, base64 and `repr`."""
    found = {value, value.hex().encode(), value.hex().upper().encode()}
    for shift in range(3):
        # The first and the last letters depend on the neighbours.
        encoded = base64.b64encode(bytes(shift) + value)[4:-4]
        found |= {encoded, encoded.translate(bytes.maketrans(b"+/", b"-_"))}
    for once in _escape(value):
        # A log escapes a text once more, as JSON or as another `repr`.
        found |= {once, json.dumps(once.decode())[1:-1].encode(), *_escape(once)}
    return found


def _escape(value: bytes) -> set[bytes]:
    """Return a value as `repr` escapes it, both with and without escaped single quotes."""
    escaped = repr(value + b"'\"").encode()[2:-4]
    return {escaped, escaped.replace(b"\\'", b"'")}


def list_key_encodings(keys: Iterable[bytes]) -> set[bytes]:
    """Return search patterns for leaked keys: the common encodings of a secret part of each."""
    return {form for key in keys for part in _choose_parts(key) for form in list_encodings(part)}


def _choose_parts(key: bytes) -> list[bytes]:
    if key.startswith(b"-----BEGIN"):
        private = serialization.load_pem_private_key(key, None)
    elif len(key) > 100 and key.startswith(b"\x30"):
        private = serialization.load_der_private_key(key, None)
    else:
        return [key]
    assert isinstance(private, ec.EllipticCurvePrivateKey)
    # The rest of such a key is public. PEM breaks a line within the number's first half.
    half = private.private_numbers().private_value.to_bytes(32)[16:]
    return [half, key.splitlines()[2][:24]] if key.startswith(b"-----BEGIN") else [half]


def collect_keys(cluster: RunningCluster) -> dict[str, bytes]:
    """Return every key in the first manager's seal file and store, by a descriptive name."""
    unlock_key = UnlockKey.parse(SecretBytes(cluster.unlock_key.encode()))
    contents, seal_key = open_seal_file(cluster.managers[0].base / "data" / "seal", unlock_key)
    keys = {
        "unlock key": unlock_key.key,
        "unlock key as text": unlock_key.text(),
        "seal key": seal_key.key,
        "root key": contents.root_key,
        "engine CA key": contents.engine_ca_key,
        "TLS key": contents.tls_key,
    }
    with tempfile.NamedTemporaryFile() as file:  # a backup reads both storage engines alike
        file.write(cluster.ok("GET", "/v1/backup")["value"])
        file.flush()
        backup = OpenBackup.open(Path(file.name), unlock_key)
        keys["index key"] = backup.keyring.index_key
        keys |= {f"record key {epoch}": key for epoch, key in backup.keyring.epochs.items()}
        for sealed in backup.entries():
            if sealed.kind in _KINDS_WITHOUT_VALUES:
                record = decode(Kind(sealed.kind), backup.open_entry(sealed).plaintext)
                keys |= dict(_find_secrets(record, f"{sealed.kind} {record.id}"))
    return {name: key.reveal() for name, key in keys.items() if key}


def _find_secrets(part: object, name: str) -> Iterator[tuple[str, SecretBytes]]:
    match part:
        case SecretBytes():
            yield name, part
        case msgspec.Struct():
            for field, inner in msgspec.structs.asdict(part).items():
                yield from _find_secrets(inner, f"{name}.{field}")
        case tuple():
            for place, inner in enumerate(part):
                yield from _find_secrets(inner, f"{name}.{place}")
        case _:
            pass
