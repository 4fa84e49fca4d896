"""Verifies image signatures made by `cosign sign --key KEY --bundle FILE` (cosign 3 or later).

A bundle contains a signed JSON statement about an image. Not every statement is an approval. For
example, `cosign attest` can sign a report of a failed scan with the same key. This module therefore
also checks the statement's type (its "predicate type").

Timestamps and transparency log entries are ignored. Source: Sigstore's bundle format 0.3, DSSE
1.0.2, in-toto's Statement v1.
"""

import base64
import hashlib
import json
from collections.abc import Iterable
from typing import Final

import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from strongroom.cluster.pki.audit_statement import encode_for_dsse
from strongroom.cluster.pki.signing_keys import SigningKey
from strongroom.cluster.protocol.errors import ForeignSignature, MalformedSignature
from strongroom.cluster.protocol.image_digests import is_digest
from strongroom.cluster.protocol.undecodable import UNDECODABLE

MEDIA_TYPE: Final = "application/vnd.dev.sigstore.bundle.v0.3+json"
PAYLOAD_TYPE: Final = "application/vnd.in-toto+json"
STATEMENT_TYPE: Final = "https://in-toto.io/Statement/v1"
PREDICATE_TYPE: Final = "https://sigstore.dev/cosign/sign/v1"
_HOW: Final = "sign the image with cosign 3: `cosign sign --key KEY --bundle FILE IMAGE`"
_UNREADABLE: Final = f"this is not one whole cosign bundle; {_HOW}"
COSIGN_2: Final = f"this is the format of cosign 2, which is not accepted; {_HOW}"
_COSIGN_2_FIELDS: Final = frozenset({"critical", "Critical", "base64Signature", "Base64Signature"})


class _Signature(msgspec.Struct, frozen=True):
    sig: bytes
    """The DER-encoded ECDSA signature (P-256 with SHA-256)."""


class _Envelope(msgspec.Struct, frozen=True, rename="camel"):
    payload: bytes
    payload_type: str
    signatures: tuple[_Signature]


class _KeyHint(msgspec.Struct, frozen=True):
    hint: str = ""
    """The base64 SHA-256 digest of the signer's DER public key.

    The hint is not signed, so it is used only to choose the error message when verification fails.
    """


class _Material(msgspec.Struct, frozen=True, rename="camel"):
    public_key: _KeyHint | None = None


class _Bundle(msgspec.Struct, frozen=True, rename="camel"):
    media_type: str
    verification_material: _Material
    dsse_envelope: _Envelope | None = None


class _Subject(msgspec.Struct, frozen=True):
    digest: dict[str, str]


class _Statement(msgspec.Struct, frozen=True, rename="camel"):
    type: str = msgspec.field(name="_type")
    predicate_type: str
    subject: tuple[_Subject, ...]


def verify_cosign_bundle(
    document: bytes, keys: Iterable[SigningKey]
) -> tuple[SigningKey, list[str]]:
    """Verify a cosign bundle, and return `(key that signed it, signed image digests)`.

    Raises MalformedSignature if the bundle is invalid, and ForeignSignature if none of `keys`
    signed it.
    """
    envelope, hint = _read_bundle(document)
    digests = _read_statement(envelope.payload)
    signed = encode_for_dsse(PAYLOAD_TYPE, envelope.payload)
    names_known_key = False
    for key in keys:
        public = key.load()
        if not isinstance(public, ec.EllipticCurvePublicKey) or key.algorithm != "ecdsa-p256":
            continue
        try:
            public.verify(envelope.signatures[0].sig, signed, ec.ECDSA(hashes.SHA256()))
        except InvalidSignature:
            names_known_key |= _compute_hint(public) == hint
        else:
            return key, digests
    if names_known_key:
        raise MalformedSignature(
            "the signature does not match: the bundle was changed after signing; sign the image "
            "again"
        )
    raise ForeignSignature


def _read_bundle(document: bytes) -> tuple[_Envelope, str]:
    if _COSIGN_2_FIELDS & _decode(document, dict[str, object]).keys():
        raise MalformedSignature(COSIGN_2)
    bundle = _decode(document, _Bundle)
    key = bundle.verification_material.public_key
    if key is None:
        raise MalformedSignature(
            f"keyless signatures and signatures with a certificate are not accepted; {_HOW}"
        )
    if bundle.dsse_envelope is None:
        raise MalformedSignature(f"this bundle signs a file, not an image; {_HOW}")
    if bundle.media_type != MEDIA_TYPE or bundle.dsse_envelope.payload_type != PAYLOAD_TYPE:
        raise MalformedSignature(f"the bundle has an unknown media type or payload type; {_HOW}")
    return bundle.dsse_envelope, key.hint


def _read_statement(payload: bytes) -> list[str]:
    statement = _decode(payload, _Statement)
    _check_statement_types(statement)
    digests = [f"sha256:{subject.digest.get('sha256')}" for subject in statement.subject]
    if not digests or not all(map(is_digest, digests)):
        raise MalformedSignature(f"the bundle names no image by a SHA-256 digest; {_HOW}")
    return digests


def _check_statement_types(statement: _Statement) -> None:
    if statement.predicate_type != PREDICATE_TYPE:
        raise MalformedSignature(f"this is an attestation, which approves nothing; {_HOW}")
    if statement.type != STATEMENT_TYPE:
        raise MalformedSignature(f"the signed statement has an unknown type; {_HOW}")


def _decode[T](data: bytes, shape: type[T]) -> T:
    try:
        return msgspec.convert(json.loads(data.decode(), object_pairs_hook=_unique_fields), shape)
    except (*UNDECODABLE, ValueError):
        raise MalformedSignature(_UNREADABLE) from None


def _unique_fields(pairs: list[tuple[str, object]]) -> dict[str, object]:
    """Build a dict from a JSON object's `pairs`, raising MalformedSignature for a duplicate key.

    Duplicates are rejected because JSON parsers disagree on whether the first or last value
    applies.
    """
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise MalformedSignature(f"the bundle has a JSON field twice; {_HOW}")
    return fields


def _compute_hint(key: ec.EllipticCurvePublicKey) -> str:
    der = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return base64.b64encode(hashlib.sha256(der).digest()).decode()
