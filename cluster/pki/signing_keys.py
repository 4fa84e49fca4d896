"""Parses the public keys that verify image signatures, in cosign's PEM or OpenSSH format.

Both formats are normalized to the same text and fingerprint, so a key cannot be registered twice in
different formats. Error messages never quote the input, which might be a private key given by
mistake.
"""

import base64
import hashlib
import re
from dataclasses import dataclass
from typing import Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from strongroom.cluster.protocol.errors import MalformedSigningKey

PublicKey = ed25519.Ed25519PublicKey | ec.EllipticCurvePublicKey | rsa.RSAPublicKey

MAX_KEY_BYTES: Final = 16 * 1024
RSA_BITS: Final = range(2048, 16384 + 1)
_RSA_EXPONENT_LIMIT: Final = 2**32
_PRIVATE_KEY: Final = re.compile(rb"PRIVATE KEY|PuTTY-User-Key-File|AGE-SECRET-KEY")
_PEM: Final = re.compile(rb"-----BEGIN PUBLIC KEY-----[A-Za-z0-9+/=\s]+-----END PUBLIC KEY-----")
_SSH_TYPE: Final = re.compile(rb"(ssh-ed25519|ssh-rsa|ecdsa-sha2-nistp(256|384|521))[ \t]")
_UNSUPPORTED_SSH_TYPE: Final = re.compile(rb"ssh-dss|sk-|\S+-cert-v01@")
_UNREADABLE: Final = (ValueError, UnsupportedAlgorithm, NotImplementedError, OverflowError)

_ED25519_PRIME: Final = 2**255 - 19
_ORDER_8_Y: Final = 0x05FC536D880238B13933C6D305ACDFD5F098EFF289F4C345B027B2C28F95E826
_SMALL_ORDER_Y: Final = frozenset(
    {0, 1, _ED25519_PRIME - 1, _ORDER_8_Y, _ED25519_PRIME - _ORDER_8_Y}
)
"""The y coordinates of the eight weak Ed25519 public keys (the points of small order).

Anyone can forge signatures for these keys. Standard verification (RFC 8032 §5.1.7) accepts them, so
this module must reject them itself.
"""


@dataclass(frozen=True, slots=True)
class SigningKey:
    """A validated public key for verifying the signatures of container images."""

    text: str
    """The public key in OpenSSH's one-line format, without a comment."""
    fingerprint: str
    """The key's fingerprint, as `ssh-keygen -l` prints it."""
    algorithm: str

    def load(self) -> PublicKey:
        """Return the public key as an object of the `cryptography` package."""
        return _load_ssh_line(self.text.encode())


def contains_private_key(data: bytes) -> bool:
    """Return whether `data` appears to contain a private key, and so must not be sent anywhere."""
    return _PRIVATE_KEY.search(data) is not None


def parse_signing_key(data: str | bytes) -> SigningKey:
    """Parse the contents of a `cosign.pub` file or an OpenSSH `.pub` file.

    Raises MalformedSigningKey unless `data` contains exactly one public key that is strong enough.
    """
    content = data.encode(errors="replace") if isinstance(data, str) else data
    if contains_private_key(content):
        raise MalformedSigningKey(
            "this is a private key; give the public key instead, whose file name ends in .pub"
        )
    if len(content) > MAX_KEY_BYTES:
        raise MalformedSigningKey
    content = content.removeprefix(b"\xef\xbb\xbf").strip()
    key = _load_pem(content) if content.startswith(b"-----") else _load_ssh_line(content)
    _refuse_weak_key(key)
    line = key.public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    fingerprint = ssh_fingerprint(base64.b64decode(line.split()[1]))
    return SigningKey(line.decode(), fingerprint, _name_algorithm(key))


def ssh_fingerprint(encoded_key: bytes) -> str:
    """Return the fingerprint of a public key in SSH's binary encoding (RFC 4253 §6.6)."""
    return "SHA256:" + base64.b64encode(hashlib.sha256(encoded_key).digest()).decode().rstrip("=")


def _load_pem(content: bytes) -> PublicKey:
    if _PEM.fullmatch(content) is None:
        raise MalformedSigningKey
    try:
        key = serialization.load_pem_public_key(content)
    except _UNREADABLE:
        raise MalformedSigningKey from None
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise MalformedSigningKey(
            "a key for cosign must be ECDSA P-256; create one with `cosign generate-key-pair`"
        )
    return key


def _load_ssh_line(content: bytes) -> PublicKey:
    if _UNSUPPORTED_SSH_TYPE.match(content):
        raise MalformedSigningKey(
            "DSA keys, FIDO keys (sk-) and SSH certificates cannot sign images; create a key with "
            "`ssh-keygen -t ed25519`"
        )
    if _SSH_TYPE.match(content) is None:
        raise MalformedSigningKey
    if len(content.splitlines()) > 1:
        raise MalformedSigningKey("the file has several lines; give one public key at a time")
    try:
        key = serialization.load_ssh_public_key(content)
    except _UNREADABLE:
        raise MalformedSigningKey from None
    if not isinstance(key, PublicKey):
        raise MalformedSigningKey
    return key


def _refuse_weak_key(key: PublicKey) -> None:
    if isinstance(key, rsa.RSAPublicKey):
        if key.key_size not in RSA_BITS or key.public_numbers().e >= _RSA_EXPONENT_LIMIT:
            raise MalformedSigningKey(
                "an RSA key needs 2,048 to 16,384 bits and an exponent below 2^32; create a key "
                "with `ssh-keygen -t ed25519`"
            )
    elif isinstance(key, ed25519.Ed25519PublicKey):
        y = int.from_bytes(key.public_bytes_raw(), "little") % 2**255  # without the sign of x
        if y >= _ED25519_PRIME or y in _SMALL_ORDER_Y:
            raise MalformedSigningKey(
                "this Ed25519 key is weak; create a key with `ssh-keygen -t ed25519`"
            )


def _name_algorithm(key: PublicKey) -> str:
    if isinstance(key, rsa.RSAPublicKey):
        return f"rsa-{key.key_size}"
    if isinstance(key, ec.EllipticCurvePublicKey):
        return f"ecdsa-p{key.curve.key_size}"
    return "ed25519"
