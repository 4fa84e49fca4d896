"""Encrypts values a second time, inside TLS, for the one agent that is to get them.

TLS protects a value only on the wire. At both ends it would lie in clear in buffers and queues, and
in the agent until its file can be written. So a manager seals each value to a public key that the
agent sent in its Hello, and the agent opens it only to write the file.

    manager   Recipient.choose(keys in the Hello).seal(values)   gives a Values message
    agent     staged(message)                                    gives values that wait, sealed
              NodeKeys.opening()                                 opens them

Each message has a new random *message key*, which seals its values by AES-256-GCM. HPKE seals that
key to the agent's public key. The node and the session are bound to the message key, and secret and
version to each value. A recorded message therefore cannot be opened by another node, in another
session, or as another version.

The agent creates the key pairs at its start and keeps them in memory only, so recorded messages
cannot be opened after the process ends. HPKE (base mode) does not authenticate the sender; the
session's mutual TLS does. Never store or log a key. Sources: RFC 9180, draft-ietf-hpke-pq
(ML-KEM-768 with X25519), NIST SP 800-38D, ADR 0012.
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
"""Used instead of a session id for `POST /v1/issue`, with keys for that request only."""
_LABEL: Final = "strongroom node envelope 1"
_KEY_SIZE: Final = 32
_NONCE_SIZE: Final = 12
_X25519_SIZE: Final = 32

_PrivateKey = X25519PrivateKey | hpke.MLKEM768X25519PrivateKey
_PublicKey = X25519PublicKey | hpke.MLKEM768X25519PublicKey
OpenValue = Callable[["SealedValue"], SecretBytes]


class EnvelopeSuite(StrEnum):
    """How a message key is sealed, strongest first; all use HKDF-SHA256 and AES-256-GCM."""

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
    """One received value, with everything needed to open it except the node's key."""

    suite: str
    session_id: str
    sealed_key: bytes
    index: int
    """The value's position in the message, which is also its nonce."""
    secret_id: str
    version: int
    sealed: bytes


def staged(message: Values, suite: str, session_id: str) -> dict[VersionKey, SealedValue]:
    """Return the values of a received message, still sealed."""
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
    """The key pairs of one agent process, in memory only."""

    def __init__(self, node_id: str, pairs: Mapping[EnvelopeSuite, _KeyPair]) -> None:
        self._node_id = node_id
        self._pairs = pairs

    @classmethod
    def generate(
        cls, node_id: str, suites: Iterable[EnvelopeSuite] = tuple(EnvelopeSuite)
    ) -> "NodeKeys":
        """Return new key pairs, one for each of `suites` that the library supports."""
        made = {suite: _new_pair(suite) for suite in suites}
        return cls(node_id, {suite: pair for suite, pair in made.items() if pair is not None})

    def public_keys(self) -> tuple[EnvelopeKey, ...]:
        """Return the public keys for a Hello, strongest first."""
        return tuple(EnvelopeKey(suite, pair.public) for suite, pair in self._pairs.items())

    @contextmanager
    def opening(self) -> Iterator[OpenValue]:
        """Give a function that opens values; message keys are wiped at the end of the block.

        The function raises OpenFailed for a value that was not sealed for this node, session and
        version.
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
        except (InvalidTag, ValueError, KeyError):
            raise OpenFailed from None
        return SecretBytes(key)


class Recipient:
    """A node's public key in one session, to which a manager seals values."""

    def __init__(
        self, suite: EnvelopeSuite, key: _PublicKey, node_id: str, session_id: str
    ) -> None:
        self.suite = suite
        self._key = key
        self._context = _encode_context(suite, node_id, session_id)

    @classmethod
    def choose(cls, offered: Iterable[EnvelopeKey], node_id: str, session_id: str) -> "Recipient":
        """Return the strongest of the offered keys that this manager supports.

        Raises InvalidRequest if there is none: values are never sent without an envelope.
        """
        keys = {offer.suite: offer.public_key for offer in offered}
        for suite in EnvelopeSuite:
            if suite in keys and (key := _read_public_key(suite, keys[suite])) is not None:
                return cls(suite, key, node_id, session_id)
        raise InvalidRequest(
            "values are only sent sealed; send an envelope key of a supported suite"
        )

    def seal(self, values: Iterable[tuple[VersionKey, SecretBytes]], entropy: Entropy) -> Values:
        """Return a message with `values` that only this node can open, in this session."""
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
    except (InvalidTag, ValueError):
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
    """Return a new key pair, or None if the library does not support the suite."""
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
    """Return a public key, or None if it is invalid or the library does not support the suite."""
    try:
        x25519 = X25519PublicKey.from_public_bytes(raw[-_X25519_SIZE:])
        if suite is EnvelopeSuite.X25519:
            return x25519 if len(raw) == _X25519_SIZE else None
        mlkem = MLKEM768PublicKey.from_public_bytes(raw[:-_X25519_SIZE])
        return hpke.MLKEM768X25519PublicKey(mlkem, x25519)
    except (ValueError, UnsupportedAlgorithm):
        return None
