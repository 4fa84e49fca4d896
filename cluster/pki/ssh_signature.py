"""Verifies container image signatures made with `ssh-keygen -Y sign`.

A signed document is a list of image digests, one `[NAME@]sha256:HEX` per line, followed by the
signature. The signature covers the list's exact bytes and the namespace `strongroom-image`, so a
signature made for a commit, a file or a login is not accepted. Source: OpenSSH's PROTOCOL.sshsig,
RFC 4251 §5, RFC 5656 §3.1.2, RFC 8332, RFC 8709.
"""

import base64
import binascii
import hashlib
import re
from collections.abc import Iterable
from typing import Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature

from strongroom.cluster.pki.signing_keys import PublicKey, SigningKey, ssh_fingerprint
from strongroom.cluster.protocol.errors import ForeignSignature, MalformedSignature

NAMESPACE: Final = "strongroom-image"
BEGIN: Final = b"-----BEGIN SSH SIGNATURE-----"
_END: Final = b"-----END SSH SIGNATURE-----"
_MAGIC: Final = b"SSHSIG"
_HEADER: Final = _MAGIC + (1).to_bytes(4)
_REFERENCE: Final = re.compile(r"([A-Za-z0-9\[][A-Za-z0-9._:/\[\]-]{0,254}@)?sha256:[0-9a-f]{64}")
_CURVE_HASHES: Final = {256: hashes.SHA256(), 384: hashes.SHA384(), 521: hashes.SHA512()}
_RSA_HASHES: Final = {b"rsa-sha2-256": hashes.SHA256(), b"rsa-sha2-512": hashes.SHA512()}
"""The hash of each accepted RSA algorithm. `ssh-rsa` is omitted because it uses SHA-1."""
_UNREADABLE: Final = "the SSH signature is damaged or incomplete; sign the image again"


def is_reference(text: str) -> bool:
    """Return whether `text` is an image reference of the form `[NAME@]sha256:HEX`."""
    return _REFERENCE.fullmatch(text) is not None


def verify_ssh_signature(
    document: bytes, keys: Iterable[SigningKey]
) -> tuple[SigningKey, list[str]]:
    """Verify a signed list of images, and return `(key that signed it, images)`.

    Each image has the form `[NAME@]DIGEST`. Raises MalformedSignature if the document is invalid.
    Raises ForeignSignature if the signer's key is not in `keys`.
    """
    statement, _, armoured = document.partition(BEGIN)
    encoded_key, namespace, _, hash_name, signature = _split_strings(_decode_armour(armoured), 5)
    if namespace != NAMESPACE.encode():
        raise MalformedSignature(
            f"the SSH signature was made for another purpose; sign with `-n {NAMESPACE}`"
        )
    if hash_name not in {b"sha256", b"sha512"}:
        raise MalformedSignature(_UNREADABLE)
    references = _read_statement(statement)
    fingerprint = ssh_fingerprint(encoded_key)
    key = next((key for key in keys if key.fingerprint == fingerprint), None)
    if key is None:
        raise ForeignSignature
    # The reserved field is signed as empty whatever the file has there, as OpenSSH does.
    fields = (namespace, b"", hash_name, hashlib.new(hash_name.decode(), statement).digest())
    signed = _MAGIC + b"".join(len(field).to_bytes(4) + field for field in fields)
    try:
        _verify(key.load(), signature, signed)
    except InvalidSignature:
        raise MalformedSignature(
            "the signature does not match the list of digests: one of them was changed after "
            "signing, perhaps only its line endings; sign the image again"
        ) from None
    return key, references


def _read_statement(statement: bytes) -> list[str]:
    lines = [line.decode(errors="replace") for line in statement.split()]
    if not lines:
        raise MalformedSignature(
            "the signed list of digests is missing; put it before the signature: "
            "`cat FILE FILE.sig | strongroom image add -`"
        )
    if not all(map(is_reference, lines)):
        raise MalformedSignature(
            "the signed text is not a list of digests; write sha256:HEX or NAME@sha256:HEX on "
            "each line, and sign it again"
        )
    return lines


def _decode_armour(armoured: bytes) -> bytes:
    """Decode the base64 body of an SSH signature, and strip its magic bytes and version number.

    `armoured` is the text that follows the line `-----BEGIN SSH SIGNATURE-----`.
    """
    text, end, rest = armoured.partition(_END)
    if not end or rest.strip():
        raise MalformedSignature("the file must end after one whole SSH signature; check the file")
    try:
        blob = base64.b64decode(b"".join(text.split()), validate=True)
    except binascii.Error:
        raise MalformedSignature(_UNREADABLE) from None
    if not blob.startswith(_HEADER):
        raise MalformedSignature(_UNREADABLE)
    return blob.removeprefix(_HEADER)


def _split_strings(data: bytes, count: int) -> list[bytes]:
    """Split `data`, which consists of `count` byte strings with 4-byte length prefixes."""
    strings, end = [], 0
    for _ in range(count):
        start = end + 4
        end = start + int.from_bytes(data[end:start])
        strings.append(data[start:end])
    if end != len(data):
        raise MalformedSignature(_UNREADABLE)
    return strings


def _verify(key: PublicKey, signature: bytes, signed: bytes) -> None:
    """Raise InvalidSignature unless `signature` is a valid signature of `signed` made by `key`.

    The algorithm named in the signature must match the type of `key`.
    """
    algorithm, value = _split_strings(signature, 2)
    if isinstance(key, ed25519.Ed25519PublicKey):
        if algorithm != b"ssh-ed25519":
            raise InvalidSignature
        key.verify(value, signed)
    elif isinstance(key, ec.EllipticCurvePublicKey):
        if algorithm != b"ecdsa-sha2-nistp%d" % key.curve.key_size:
            raise InvalidSignature
        r, s = (int.from_bytes(number) for number in _split_strings(value, 2))
        key.verify(encode_dss_signature(r, s), signed, ec.ECDSA(_CURVE_HASHES[key.curve.key_size]))
    elif algorithm in _RSA_HASHES:
        key.verify(value, signed, padding.PKCS1v15(), _RSA_HASHES[algorithm])
    else:
        raise InvalidSignature
