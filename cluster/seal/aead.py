"""The ciphers and hashes of the store: AES-256-GCM, HKDF-SHA256, HMAC-SHA256 and HPKE.

AES-GCM is insecure if one key is used twice with the same nonce. A stored counter cannot prevent
nonce reuse here, because several managers share the same keys, and a machine may be restored or
cloned. So stored keys are never used directly for encryption. Each `Sealer` derives its own key
from a stored key and a random salt, and puts the salt at the start of each message. An `Opener`
uses that salt to derive the same key.

    key, salt, info  --HKDF-->  derived key  --AES-GCM-->  salt | nonce | ciphertext | tag

`info` names the purpose, so that one stored key gives unrelated keys for different purposes.
`associated` is the associated data: it is not stored in the message, but must be the same for
encryption and decryption. HPKE is used to encrypt to a recipient's public key.

Only this module and `cluster.pki` call these primitives. The functions' docstrings give the sizes
and associated data, and explain why a nonce cannot repeat. Sources: NIST SP 800-38D, RFC 5869, RFC
2104, RFC 9180 (base mode; DHKEM(X25519, HKDF-SHA256), HKDF-SHA256, AES-256-GCM).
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
    """Return the length that a plaintext of `size` bytes has after `pad`."""
    marked = size + len(_END)
    if marked <= MINIMUM_SIZE:
        return MINIMUM_SIZE
    # Padmé rounds up so that the size has no more significant bits than its exponent has.
    exponent = marked.bit_length() - 1
    free_bits = exponent - exponent.bit_length()
    mask = (1 << free_bits) - 1
    return (marked + mask) & ~mask


def pad(content: bytes) -> bytes:
    """Pad `content` with a 0x80 byte followed by zeros, to hide its exact length."""
    return (content + _END).ljust(padded_size(len(content)), b"\0")


def unpad(padded: bytes) -> bytes:
    """Remove the padding that `pad` added. Raises OpenFailed if the padding is invalid."""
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
"""The number of bytes by which the result of `seal_salted` is longer than the plaintext."""
SEALS_PER_SALT = 1_024
"""The maximum number of messages that one `Sealer` encrypts with its derived key.

This is far below the safe limit for one AES-256-GCM key.
"""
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
    """Concatenate `parts` unambiguously, prefixing each with its length as a big-endian u32."""
    return b"".join(len(part).to_bytes(4) + part for part in parts)


def derive(key: SecretBytes, salt: bytes, info: bytes, size: int = KEY_SIZE) -> SecretBytes:
    """Derive a key of `size` bytes from `key` with HKDF-SHA256 (RFC 5869).

    `key` must be uniformly random, not a password.
    """
    kdf = HKDF(algorithm=_SHA256, length=size, salt=salt, info=info)
    return SecretBytes(kdf.derive(key.reveal()))


def blind(index_key: SecretBytes, label: bytes) -> bytes:
    """Blind (hide) `label`, such as a record's name, by returning its 32-byte HMAC-SHA256.

    `index_key` is the HMAC key. Without that key, the result reveals nothing about `label`.
    """
    return Blinder(index_key).blind(label)


class Blinder:
    """Computes many HMAC-SHA256 values with one key, twice as fast as separate `blind` calls."""

    __slots__ = ("_keyed",)

    def __init__(self, index_key: SecretBytes) -> None:
        self._keyed = HMAC(index_key.reveal(), _SHA256)

    def blind(self, label: bytes) -> bytes:
        """Return the 32-byte HMAC-SHA256 of `label`, using the key given to the constructor."""
        mac = self._keyed.copy()
        mac.update(label)
        return mac.finalize()


def digest(content: bytes) -> bytes:
    """Return the 32-byte SHA-256 hash of `content`. It detects corruption, but not forgery."""
    return hashlib.sha256(content).digest()


def seal_salted(
    key: SecretBytes, info: bytes, plaintext: bytes, associated: bytes, entropy: Entropy
) -> bytes:
    """Encrypt `plaintext` with AES-GCM, using a single-use key derived from `key`.

    The result is salt (32 bytes) | nonce (12) | ciphertext | tag (16). The derived key is HKDF(key,
    salt, info) with a new random salt. So a key and nonce can repeat only if two 32-byte salts
    collide.
    """
    return Sealer(key, info, entropy).seal(plaintext, associated, entropy)


def open_salted(key: SecretBytes, info: bytes, sealed: bytes, associated: bytes) -> bytes:
    """Decrypt a message from `seal_salted` or `Sealer.seal`. Raises OpenFailed."""
    return Opener(key, sealed[:SALT_SIZE], info).open(sealed, associated)


def is_counted(sealed: bytes) -> bool:
    """Return whether the nonce in the message `sealed` seems to start with a counter.

    If so, the message's derived key is worth caching: a `Sealer` used it, probably for many
    messages. Release 0.1.0 instead used a random nonce and a new key for every record.
    """
    return int.from_bytes(sealed[SALT_SIZE : SALT_SIZE + _COUNT_SIZE]) < SEALS_PER_SALT


class Sealer:
    """Encrypts up to `SEALS_PER_SALT` messages with one AES-GCM key.

    The key is derived from `key` and a random 32-byte salt, so each `Sealer` has its own. Each
    nonce starts with a counter, so no nonce repeats. Cloning a running machine would duplicate the
    counter, so the rest of the nonce is random.
    """

    __slots__ = ("_cipher", "_count", "_salt")

    def __init__(self, key: SecretBytes, info: bytes, entropy: Entropy) -> None:
        self._salt = entropy.token(SALT_SIZE)
        self._cipher = AESGCM(derive(key, self._salt, info).reveal())
        self._count = 0

    @property
    def spent(self) -> bool:
        """Whether this `Sealer` has encrypted `SEALS_PER_SALT` messages and must be replaced."""
        return self._count >= SEALS_PER_SALT

    def seal(self, plaintext: bytes, associated: bytes, entropy: Entropy) -> bytes:
        """Encrypt `plaintext`, and return the salt, nonce, ciphertext and tag concatenated."""
        if self._count >= SEALS_PER_SALT:
            raise InvariantViolation("the limit of messages for this salt is reached")
        nonce = self._count.to_bytes(_COUNT_SIZE) + entropy.token(NONCE_SIZE - _COUNT_SIZE)
        self._count += 1
        return self._salt + nonce + self._cipher.encrypt(nonce, plaintext, associated)


class Opener:
    """Decrypts messages that share one salt, deriving their AES-GCM key only once."""

    __slots__ = ("_cipher",)

    def __init__(self, key: SecretBytes, salt: bytes, info: bytes) -> None:
        self._cipher = AESGCM(derive(key, salt, info).reveal())

    def open(self, sealed: bytes, associated: bytes) -> bytes:
        """Decrypt `sealed`, which consists of salt, nonce, ciphertext and tag.

        The caller must use the `Opener` that was created for the message's salt. Raises OpenFailed
        if the message was encrypted with another salt or other `associated` data, or was altered.
        """
        if len(sealed) < SALTED_OVERHEAD:
            raise OpenFailed
        try:
            return self._cipher.decrypt(sealed[SALT_SIZE:_HEAD], sealed[_HEAD:], associated)
        except InvalidTag:
            raise OpenFailed from None


def hpke_keypair(private: SecretBytes | None = None) -> HpkeKeyPair:
    """Return the HPKE key pair for the 32-byte key `private`, or a new pair if it is None."""
    if private is None:
        private_key = X25519PrivateKey.generate()
    else:
        private_key = X25519PrivateKey.from_private_bytes(private.reveal())
    return HpkeKeyPair(
        private_key=SecretBytes(private_key.private_bytes_raw()),
        public_key=private_key.public_key().public_bytes_raw(),
    )


def hpke_seal(public_key: bytes, purpose: str, context: bytes, plaintext: SecretBytes) -> bytes:
    """Encrypt `plaintext` with HPKE to the raw 32-byte `public_key`.

    The result is encapsulated key (32 bytes) | ciphertext | tag (16). HPKE uses an ephemeral key
    for each call, so no key and nonce are reused. Decryption requires the same `purpose` and
    `context`. `context` should identify the recipient and the message exchange.

    The sender is not authenticated, so the result must be sent over an authenticated channel.
    Raises InvalidRequest for an invalid public key.
    """
    try:
        recipient = X25519PublicKey.from_public_bytes(public_key)
        return HPKE_SUITE.encrypt(plaintext.reveal(), recipient, _hpke_info(purpose, context))
    except ValueError:
        # A wrong length, or a point of low order, whose shared secret is predictable.
        raise InvalidRequest("the HPKE public key is not valid; make a fresh key pair") from None


def hpke_open(private_key: SecretBytes, purpose: str, context: bytes, sealed: bytes) -> SecretBytes:
    """Decrypt a message that `hpke_seal` encrypted. Raises OpenFailed."""
    recipient = X25519PrivateKey.from_private_bytes(private_key.reveal())
    try:
        return SecretBytes(HPKE_SUITE.decrypt(sealed, recipient, _hpke_info(purpose, context)))
    except InvalidTag, ValueError:
        raise OpenFailed from None


def _hpke_info(purpose: str, context: bytes) -> bytes:
    return frame(b"strongroom hpke 1", purpose.encode(), context)
