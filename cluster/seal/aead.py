"""The ciphers and hashes of the store: AES-256-GCM, HKDF-SHA256, HMAC-SHA256 and HPKE.

AES-GCM loses its guarantees if one key is used twice with the same nonce. A stored counter cannot
prevent that here, because several managers seal with the same keys, and a machine may be restored
or cloned. So no stored key is given to the cipher. A `Sealer` derives a key of its own from a
random salt, and writes the salt before each message, from which an `Opener` derives the same key.

    key, salt, info  --HKDF-->  derived key  --AES-GCM-->  salt | nonce | ciphertext | tag

`info` names the purpose, so that one key gives unrelated keys for different purposes. `associated`
is data that is not stored in the message, but has to be the same when it is opened. HPKE seals for
somebody of whom only a public key is known.

Only this module and `cluster.pki` call these primitives. Each function states sizes, associated
data and why a nonce cannot repeat. Sources: NIST SP 800-38D, RFC 5869, RFC 2104, RFC 9180 (base
mode; DHKEM(X25519, HKDF-SHA256), HKDF-SHA256, AES-256-GCM).
"""

import hashlib
from dataclasses import dataclass

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.hmac import HMAC
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.errors import InvalidRequest, InvariantViolation, OpenFailed
from strongroom.cluster.protocol.secret_bytes import SecretBytes

# Padding hides the exact size of a plaintext: a 0x80 byte and zeros (ISO/IEC 7816-4) fill it up to
# 256 bytes, and above that to the next Padmé size, which adds 12 % at most. Padding is removed only
# after authentication, so it offers no oracle. Source: "Reducing Metadata Leakage from Encrypted
# Files and Communication with PURBs", section 4.

MINIMUM_SIZE = 256
_END = b"\x80"


def padded_size(size: int) -> int:
    """Return the padded size of `size` bytes, including the end mark."""
    marked = size + len(_END)
    if marked <= MINIMUM_SIZE:
        return MINIMUM_SIZE
    # Padmé rounds up so that the size has no more significant bits than its exponent has.
    exponent = marked.bit_length() - 1
    free_bits = exponent - exponent.bit_length()
    mask = (1 << free_bits) - 1
    return (marked + mask) & ~mask


def pad(content: bytes) -> bytes:
    """Return the content with end mark and zeros."""
    return (content + _END).ljust(padded_size(len(content)), b"\0")


def unpad(padded: bytes) -> bytes:
    """Return the content. Raises OpenFailed for anything that `pad` does not return."""
    marked = padded.rstrip(b"\0")
    content = marked.removesuffix(_END)
    if len(content) == len(marked) or padded_size(len(content)) != len(padded):
        raise OpenFailed
    return content


KEY_SIZE = 32
NONCE_SIZE = 12
TAG_SIZE = 16
SALT_SIZE = 32
_HEAD = SALT_SIZE + NONCE_SIZE
SALTED_OVERHEAD = SALT_SIZE + NONCE_SIZE + TAG_SIZE
"""Bytes that `seal_salted` adds to a plaintext."""
SEALS_PER_SALT = 1_024
"""Messages that a `Sealer` seals at most: far below the limit of AES-256-GCM for one key."""
_COUNT_SIZE = 4

DIGEST_SIZE = 32
_SHA256 = SHA256()
HPKE_SUITE = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)


@dataclass(frozen=True, slots=True)
class HpkeKeyPair:
    """An X25519 key pair; each key is 32 raw bytes (RFC 7748)."""

    private_key: SecretBytes
    public_key: bytes


def frame(*parts: bytes) -> bytes:
    """Return the parts, each after its length (u32, big endian), so the encoding is unambiguous."""
    return b"".join(len(part).to_bytes(4) + part for part in parts)


def derive(key: SecretBytes, salt: bytes, info: bytes, size: int = KEY_SIZE) -> SecretBytes:
    """Return `size` bytes of HKDF-SHA256 (RFC 5869) over a key of full entropy."""
    kdf = HKDF(algorithm=_SHA256, length=size, salt=salt, info=info)
    return SecretBytes(kdf.derive(key.reveal()))


def blind(index_key: SecretBytes, label: bytes) -> bytes:
    """Return HMAC-SHA256 of a label, 32 bytes, which hides the label without the key."""
    return Blinder(index_key).blind(label)


class Blinder:
    """Computes `blind` for many labels with one key, in half the time of separate calls."""

    __slots__ = ("_keyed",)

    def __init__(self, index_key: SecretBytes) -> None:
        self._keyed = HMAC(index_key.reveal(), _SHA256)

    def blind(self, label: bytes) -> bytes:
        """Return HMAC-SHA256 of a label, 32 bytes."""
        mac = self._keyed.copy()
        mac.update(label)
        return mac.finalize()


def digest(content: bytes) -> bytes:
    """Return SHA-256, 32 bytes. It detects accidental damage, not forgery."""
    return hashlib.sha256(content).digest()


def seal_salted(
    key: SecretBytes, info: bytes, plaintext: bytes, associated: bytes, entropy: Entropy
) -> bytes:
    """Return salt (32) | nonce (12) | ciphertext | tag (16), under a key used for this one call.

    The key is HKDF(key, salt, info) with a fresh salt, so a nonce repeats under one key only if 32
    random bytes do.
    """
    return Sealer(key, info, entropy).seal(plaintext, associated, entropy)


def open_salted(key: SecretBytes, info: bytes, sealed: bytes, associated: bytes) -> bytes:
    """Return the plaintext of `seal_salted` or `Sealer.seal`. Raises OpenFailed."""
    return Opener(key, sealed[:SALT_SIZE], info).open(sealed, associated)


def is_counted(sealed: bytes) -> bool:
    """Return whether the nonce may start with a `Sealer`'s counter, so that its salt may recur.

    Release 0.1.0 used a new salt and a random nonce for each record. Caching the key of such a salt
    has no use.
    """
    return int.from_bytes(sealed[SALT_SIZE : SALT_SIZE + _COUNT_SIZE]) < SEALS_PER_SALT


class Sealer:
    """Seals like `seal_salted`, up to `SEALS_PER_SALT` times with one random salt.

    Nonces start with a counter, so none repeats under the key; another `Sealer` has the same key
    only if 32 random bytes repeat. The rest of a nonce is random, in case the machine is cloned
    while it runs.
    """

    __slots__ = ("_cipher", "_count", "_salt")

    def __init__(self, key: SecretBytes, info: bytes, entropy: Entropy) -> None:
        self._salt = entropy.token(SALT_SIZE)
        self._cipher = AESGCM(derive(key, self._salt, info).reveal())
        self._count = 0

    @property
    def spent(self) -> bool:
        """Whether the limit for this salt is reached."""
        return self._count >= SEALS_PER_SALT

    def seal(self, plaintext: bytes, associated: bytes, entropy: Entropy) -> bytes:
        """Return salt | nonce | ciphertext | tag."""
        if self._count >= SEALS_PER_SALT:
            raise InvariantViolation("the limit of messages for this salt is reached")
        nonce = self._count.to_bytes(_COUNT_SIZE) + entropy.token(NONCE_SIZE - _COUNT_SIZE)
        self._count += 1
        return self._salt + nonce + self._cipher.encrypt(nonce, plaintext, associated)


class Opener:
    """Opens messages that were sealed with one salt."""

    __slots__ = ("_cipher",)

    def __init__(self, key: SecretBytes, salt: bytes, info: bytes) -> None:
        self._cipher = AESGCM(derive(key, salt, info).reveal())

    def open(self, sealed: bytes, associated: bytes) -> bytes:
        """Return the plaintext of salt | nonce | ciphertext | tag. Raises OpenFailed.

        The caller chooses the opener by the salt. With another salt the key is wrong, and the tag
        does not match, just as after any change to the message or to `associated`.
        """
        if len(sealed) < SALTED_OVERHEAD:
            raise OpenFailed
        try:
            return self._cipher.decrypt(sealed[SALT_SIZE:_HEAD], sealed[_HEAD:], associated)
        except InvalidTag:
            raise OpenFailed from None


def hpke_keypair(private: SecretBytes | None = None) -> HpkeKeyPair:
    """Return a new key pair for receiving HPKE messages, or that of a private key (32 bytes)."""
    if private is None:
        private_key = X25519PrivateKey.generate()
    else:
        private_key = X25519PrivateKey.from_private_bytes(private.reveal())
    return HpkeKeyPair(
        private_key=SecretBytes(private_key.private_bytes_raw()),
        public_key=private_key.public_key().public_bytes_raw(),
    )


def hpke_seal(public_key: bytes, purpose: str, context: bytes, plaintext: SecretBytes) -> bytes:
    """Return enc (32) | ciphertext | tag (16) for the holder of `public_key` (32 raw bytes).

    HPKE uses an ephemeral key for each call, so key and nonce are used once. `purpose` and
    `context` (the recipient and the exchange) are bound: opening requires the same two. The sender
    is not authenticated: the channel must do that. Raises InvalidRequest for an invalid public key.
    """
    try:
        recipient = X25519PublicKey.from_public_bytes(public_key)
        return HPKE_SUITE.encrypt(plaintext.reveal(), recipient, _hpke_info(purpose, context))
    except ValueError:
        # A wrong length, or a point of low order, whose shared secret is predictable.
        raise InvalidRequest("the HPKE public key is not valid; make a fresh key pair") from None


def hpke_open(private_key: SecretBytes, purpose: str, context: bytes, sealed: bytes) -> SecretBytes:
    """Return the plaintext of `hpke_seal`. Raises OpenFailed."""
    recipient = X25519PrivateKey.from_private_bytes(private_key.reveal())
    try:
        return SecretBytes(HPKE_SUITE.decrypt(sealed, recipient, _hpke_info(purpose, context)))
    except (InvalidTag, ValueError):
        raise OpenFailed from None


def _hpke_info(purpose: str, context: bytes) -> bytes:
    return frame(b"strongroom hpke 1", purpose.encode(), context)
