"""Encrypts secret values for the receiving agent, as a second layer inside TLS.

With TLS alone, the plaintext would sit in buffers and queues at both ends. With this layer, a value
stays encrypted until the agent writes its file:

1. The agent sends its public keys in its `Hello` message.
2. The manager picks a key (`Recipient.choose`), and encrypts the values (`Recipient.seal`).
3. The agent sets them aside (`staged`), and decrypts each when needed (`NodeKeys.opening`).

Each message has a new random *message key*, which encrypts the values (AES-256-GCM). The agent's
public key encrypts the message key (HPKE). The ciphertext is bound to one node, session, secret and
version, so it cannot be replayed for another.

The agent creates its key pairs at startup and holds them only in memory. Recorded messages are
therefore useless once it exits. Never store or log a key. HPKE (base mode) does not authenticate
the sender; the session's mutual TLS does.

Sources: RFC 9180, draft-ietf-hpke-pq (ML-KEM-768 with X25519), NIST SP 800-38D, ADR 0012.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.mlkem import MLKEM768PrivateKey, MLKEM768PublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.errors import InvalidRequest, OpenFailed
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import EnvelopeKey, Value, Values, VersionKey

ISSUE: Final = "issue"
"""The placeholder session id for values that a node fetches with `POST /v1/issue`.

Encryption needs a session id, but this request belongs to no session. Each such request carries its
own single-use public keys.
"""
_LABEL: Final = "strongroom node envelope 1"
_KEY_SIZE: Final = 32
_NONCE_SIZE: Final = 12
_X25519_SIZE: Final = 32

_PrivateKey = X25519PrivateKey | hpke.MLKEM768X25519PrivateKey
_PublicKey = X25519PublicKey | hpke.MLKEM768X25519PublicKey
OpenValue = Callable[["SealedValue"], SecretBytes]


class EnvelopeSuite(StrEnum):
    """The HPKE cipher suites for encrypting secret values for an agent, strongest first.

    All suites use HKDF-SHA256 and AES-256-GCM.
    """

    HYBRID = "mlkem768-x25519"
    """ML-KEM-768 combined with X25519, which is secure as long as either of them is."""
    X25519 = "x25519"
    """X25519 alone, the fallback for cryptography libraries without ML-KEM."""


_HPKE: Final = {
    EnvelopeSuite.HYBRID: hpke.KEM.MLKEM768_X25519,
    EnvelopeSuite.X25519: hpke.KEM.X25519,
}


@dataclass(frozen=True, slots=True)
class SealedValue:
    """An encrypted secret value, together with its encrypted message key.

    To decrypt the value, the agent needs only this object and its `NodeKeys`.
    """

    suite: str
    session_id: str
    sealed_key: bytes
    index: int
    """The value's position in the message, which is also its nonce."""
    secret_id: str
    version: int
    sealed: bytes


def staged(message: Values, suite: str, session_id: str) -> dict[VersionKey, SealedValue]:
    """Split `message` into its encrypted values, keyed by secret id and version.

    The agent sets the values aside (stages them) and decrypts them later. For that purpose, each
    value records the cipher suite and the session id.
    """
    return {
        VersionKey(value.secret_id, value.version): SealedValue(
            suite,
            session_id,
            message.sealed_key,
            index,
            value.secret_id,
            value.version,
            value.sealed,
        )
        for index, value in enumerate(message.values)
    }


@dataclass(frozen=True, slots=True)
class _KeyPair:
    private: _PrivateKey
    public: bytes


class NodeKeys:
    """The in-memory key pairs with which an agent decrypts the secret values it receives."""

    def __init__(self, node_id: str, pairs: Mapping[EnvelopeSuite, _KeyPair]) -> None:
        self._node_id = node_id
        self._pairs = pairs

    @classmethod
    def generate(
        cls, node_id: str, suites: Iterable[EnvelopeSuite] = tuple(EnvelopeSuite)
    ) -> NodeKeys:
        """Generate a key pair for each of `suites` that the `cryptography` package supports."""
        made = {suite: _new_pair(suite) for suite in suites}
        return cls(node_id, {suite: pair for suite, pair in made.items() if pair is not None})

    def public_keys(self) -> tuple[EnvelopeKey, ...]:
        """Return the public keys to send in the agent's `Hello` message, strongest first."""
        return tuple(EnvelopeKey(suite, pair.public) for suite, pair in self._pairs.items())

    @contextmanager
    def opening(self) -> Iterator[OpenValue]:
        """Provide a function that opens (decrypts) a `SealedValue`, for use in a `with` block.

        The function raises OpenFailed if the value was encrypted for another node, session or
        version. Decrypted message keys are cached until the block ends, and then wiped.
        """
        message_keys: dict[tuple[str, bytes], SecretBytes] = {}

        def open_value(value: SealedValue) -> SecretBytes:
            opened = (value.session_id, value.sealed_key)
            if opened not in message_keys:
                message_keys[opened] = self._open_message_key(value)
            return _open(message_keys[opened], value)

        try:
            yield open_value
        finally:
            for key in message_keys.values():
                key.wipe()

    def _open_message_key(self, value: SealedValue) -> SecretBytes:
        try:
            suite = EnvelopeSuite(value.suite)
            info = _encode_context(suite, self._node_id, value.session_id)
            key = _make_hpke_suite(suite).decrypt(
                value.sealed_key, self._pairs[suite].private, info
            )
        except InvalidTag, ValueError, KeyError:
            raise OpenFailed from None
        return SecretBytes(key)


class Recipient:
    """Encrypts secret values with the public key that an agent offered for one session."""

    def __init__(
        self, suite: EnvelopeSuite, key: _PublicKey, node_id: str, session_id: str
    ) -> None:
        self.suite = suite
        self._key = key
        self._context = _encode_context(suite, node_id, session_id)

    @classmethod
    def choose(cls, offered: Iterable[EnvelopeKey], node_id: str, session_id: str) -> Recipient:
        """Return a `Recipient` for the strongest supported public key in `offered`.

        Raises InvalidRequest if no key is usable, because secret values are never sent without this
        layer of encryption.
        """
        keys = {offer.suite: offer.public_key for offer in offered}
        for suite in EnvelopeSuite:
            if suite in keys and (key := _read_public_key(suite, keys[suite])) is not None:
                return cls(suite, key, node_id, session_id)
        raise InvalidRequest(
            "values are only sent sealed; send an envelope key of a supported suite"
        )

    def seal(self, values: Iterable[tuple[VersionKey, SecretBytes]], entropy: Entropy) -> Values:
        """Encrypt `values`, and return the message to send to the agent.

        Only that agent can decrypt the message, and only with the same session id.
        """
        # A nonce cannot repeat: the key is for this message only, and the nonce is the index.
        message_key = entropy.token(_KEY_SIZE)
        cipher = AESGCM(message_key)
        try:
            sealed_key = _make_hpke_suite(self.suite).encrypt(message_key, self._key, self._context)
        except ValueError:
            # A point of low order: anyone could compute the shared secret.
            raise InvalidRequest("the envelope key is not valid; create a new one") from None
        return Values(
            sealed_key=sealed_key,
            values=tuple(
                Value(
                    key.secret_id,
                    key.version,
                    cipher.encrypt(
                        _encode_nonce(index),
                        value.reveal(),
                        _encode_version(*_split_version_key(key)),
                    ),
                )
                for index, (key, value) in enumerate(values)
            ),
        )


def _open(message_key: SecretBytes, value: SealedValue) -> SecretBytes:
    try:
        cipher = AESGCM(message_key.reveal())
        associated = _encode_version(value.secret_id, value.version)
        return SecretBytes(cipher.decrypt(_encode_nonce(value.index), value.sealed, associated))
    except InvalidTag, ValueError:
        raise OpenFailed from None


def _make_hpke_suite(suite: EnvelopeSuite) -> hpke.Suite:
    return hpke.Suite(_HPKE[suite], hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)


def _encode_context(suite: EnvelopeSuite, node_id: str, session_id: str) -> bytes:
    # msgpack encodes the length of each part, so different lists give different bytes.
    return msgspec.msgpack.encode((_LABEL, str(suite), node_id, session_id))


def _encode_version(secret_id: str, version: int) -> bytes:
    return msgspec.msgpack.encode((secret_id, version))


def _encode_nonce(index: int) -> bytes:
    return index.to_bytes(_NONCE_SIZE)


def _split_version_key(key: VersionKey) -> tuple[str, int]:
    return key.secret_id, key.version


def _new_pair(suite: EnvelopeSuite) -> _KeyPair | None:
    """Return a new key pair for `suite`, or None if `cryptography` does not support `suite`."""
    x25519 = X25519PrivateKey.generate()
    x25519_public = x25519.public_key().public_bytes_raw()
    if suite is EnvelopeSuite.X25519:
        return _KeyPair(x25519, x25519_public)
    try:
        mlkem = MLKEM768PrivateKey.generate()
    except UnsupportedAlgorithm:
        return None
    private = hpke.MLKEM768X25519PrivateKey(mlkem, x25519)
    return _KeyPair(private, mlkem.public_key().public_bytes_raw() + x25519_public)


def _read_public_key(suite: EnvelopeSuite, raw: bytes) -> _PublicKey | None:
    """Parse the public key `raw`. Return None if it is invalid or `suite` is not supported."""
    try:
        x25519 = X25519PublicKey.from_public_bytes(raw[-_X25519_SIZE:])
        if suite is EnvelopeSuite.X25519:
            return x25519 if len(raw) == _X25519_SIZE else None
        mlkem = MLKEM768PublicKey.from_public_bytes(raw[:-_X25519_SIZE])
        return hpke.MLKEM768X25519PublicKey(mlkem, x25519)
    except ValueError, UnsupportedAlgorithm:
        return None
