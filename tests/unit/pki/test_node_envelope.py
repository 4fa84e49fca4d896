"""Tests envelope encryption: a value decrypts only for its node, process, session and version."""

from dataclasses import replace

import msgspec
import pytest
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki import node_envelope
from strongroom.cluster.pki.node_envelope import (
    EnvelopeSuite,
    NodeKeys,
    Recipient,
    SealedValue,
    staged,
)
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import InvalidRequest, OpenFailed
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import EnvelopeKey, Values, VersionKey

NODE, SESSION = "node1", "session1"
FIRST, SECOND = VersionKey("first", 1), VersionKey("second", 7)
CANARY = b"canary-value-0451"
OTHER = b"another-value"

each_suite = pytest.mark.parametrize("suite", list(EnvelopeSuite))


def seal_values(keys: NodeKeys, *, node: str = NODE, session: str = SESSION) -> Values:
    recipient = Recipient.choose(keys.public_keys(), node, session)
    values = [(FIRST, SecretBytes(CANARY)), (SECOND, SecretBytes(OTHER))]
    return recipient.seal(values, Entropy())


def decrypt_value(keys: NodeKeys, value: SealedValue) -> bytes:
    with keys.opening() as open_value:
        return open_value(value).reveal()


def generate_keys(suite: EnvelopeSuite, node: str = NODE) -> NodeKeys:
    return NodeKeys.generate(node, (suite,))


@each_suite
def test_recipient_node_decrypts_sealed_values(suite: EnvelopeSuite) -> None:
    keys = generate_keys(suite)
    values = staged(seal_values(keys), suite, SESSION)
    assert {key: decrypt_value(keys, value) for key, value in values.items()} == {
        FIRST: CANARY,
        SECOND: OTHER,
    }


@each_suite
def test_plaintext_appears_in_neither_wire_message_nor_repr(suite: EnvelopeSuite) -> None:
    message = seal_values(generate_keys(suite))
    assert b"first" in wire.encode(message)
    assert CANARY not in wire.encode(message)
    assert CANARY.decode() not in repr(staged(message, suite, SESSION)) + repr(message)


@each_suite
def test_encrypted_secret_decrypts_only_for_the_intended_node_and_session(suite: EnvelopeSuite):
    keys = generate_keys(suite)
    value = staged(seal_values(keys), suite, SESSION)[FIRST]
    assert decrypt_value(keys, value) == CANARY
    with pytest.raises(OpenFailed):  # the same node's next process
        decrypt_value(generate_keys(suite), value)
    with pytest.raises(OpenFailed):
        decrypt_value(keys, replace(value, session_id="session2"))
    # Sealed for the very same key, but for another node: the name is bound in as well.
    stray = staged(seal_values(keys, node="node2"), suite, SESSION)[FIRST]
    with pytest.raises(OpenFailed):
        decrypt_value(keys, stray)


@each_suite
def test_value_does_not_decrypt_with_changed_metadata_or_ciphertext(suite: EnvelopeSuite) -> None:
    keys = generate_keys(suite)
    values = staged(seal_values(keys), suite, SESSION)
    first, second = values[FIRST], values[SECOND]
    assert decrypt_value(keys, first) == CANARY
    assert decrypt_value(keys, second) == OTHER
    for wrong in (
        replace(first, secret_id="second"),
        replace(first, version=2),
        replace(first, index=1),
        replace(first, sealed=second.sealed),
        replace(first, sealed=second.sealed, index=1),
        replace(first, sealed_key=staged(seal_values(keys), suite, SESSION)[FIRST].sealed_key),
        replace(first, sealed=first.sealed[:-1]),
        replace(first, sealed=b""),
        replace(first, sealed_key=b""),
        replace(first, suite="unknown"),
    ):
        with pytest.raises(OpenFailed):
            decrypt_value(keys, wrong)


def test_same_values_are_encrypted_differently_in_each_message() -> None:
    keys = NodeKeys.generate(NODE)
    first, second = seal_values(keys), seal_values(keys)
    assert first.sealed_key != second.sealed_key
    assert first.values[0].sealed != second.values[0].sealed


def test_strongest_common_cipher_suite_is_chosen_regardless_of_order() -> None:
    offered = NodeKeys.generate(NODE).public_keys()
    assert [key.suite for key in offered] == ["mlkem768-x25519", "x25519"]
    for keys in (offered, offered[::-1]):
        assert Recipient.choose(keys, NODE, SESSION).suite is EnvelopeSuite.HYBRID
    (_, x25519) = offered
    unknown = EnvelopeKey("a-suite-to-come", b"x" * 99)
    assert Recipient.choose((unknown, x25519), NODE, SESSION).suite is EnvelopeSuite.X25519


class NoMlkem:
    """A fake ML-KEM key class that fails as it does when OpenSSL lacks ML-KEM."""

    @staticmethod
    def generate() -> None:
        raise UnsupportedAlgorithm("ML-KEM-768 is not supported by this backend.")

    from_public_bytes = staticmethod(lambda _data: NoMlkem.generate())


def test_encryption_falls_back_to_x25519_if_the_manager_or_node_lacks_ml_kem(
    monkeypatch: pytest.MonkeyPatch,
):
    both_suites = NodeKeys.generate(NODE)
    monkeypatch.setattr(node_envelope, "MLKEM768PrivateKey", NoMlkem)
    classical = NodeKeys.generate(NODE)
    assert [key.suite for key in classical.public_keys()] == ["x25519"]
    message = seal_values(classical)
    assert decrypt_value(classical, staged(message, "x25519", SESSION)[FIRST]) == CANARY
    monkeypatch.setattr(node_envelope, "MLKEM768PublicKey", NoMlkem)
    recipient = Recipient.choose(both_suites.public_keys(), NODE, SESSION)
    assert recipient.suite is EnvelopeSuite.X25519


@pytest.mark.parametrize(
    "offered",
    [
        (),
        (EnvelopeKey("none", b""),),
        (EnvelopeKey("x25519", b""),),
        (EnvelopeKey("x25519", b"x" * 33),),
        (EnvelopeKey("mlkem768-x25519", b"x" * 32),),
        (EnvelopeKey("mlkem768-x25519", b"\xff" * (1184 + 32)),),
    ],
)
def test_missing_or_malformed_envelope_key_is_refused(offered: tuple[EnvelopeKey, ...]) -> None:
    with pytest.raises(InvalidRequest, match="envelope key"):
        Recipient.choose(offered, NODE, SESSION)


def test_sealing_to_low_order_x25519_key_is_refused() -> None:
    """With a low-order point, the shared secret is all zeros, so anybody could decrypt."""
    recipient = Recipient.choose((EnvelopeKey("x25519", bytes(32)),), NODE, SESSION)
    with pytest.raises(InvalidRequest, match="envelope key"):
        recipient.seal([(FIRST, SecretBytes(CANARY))], Entropy())


def test_message_key_is_decrypted_once_for_all_values_and_wiped_afterwards(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    keys = generate_keys(EnvelopeSuite.X25519)
    values, made = staged(seal_values(keys), EnvelopeSuite.X25519, SESSION), []

    def note(content: bytes) -> SecretBytes:
        made.append(SecretBytes(content))
        return made[-1]

    monkeypatch.setattr(node_envelope, "SecretBytes", note)
    with keys.opening() as open_value:
        assert [open_value(value).reveal() for value in values.values()] == [CANARY, OTHER]
        (message_key,) = [secret for secret in made if secret.reveal() not in {CANARY, OTHER}]
    assert not any(message_key.reveal())


def test_encrypted_message_keeps_the_wire_format_of_earlier_releases() -> None:
    """Agents of other releases must be able to decrypt the message, so this test decrypts it with
    independent code.
    """
    private = X25519PrivateKey.generate()
    offered = EnvelopeKey("x25519", private.public_key().public_bytes_raw())
    values = [(FIRST, SecretBytes(CANARY)), (SECOND, SecretBytes(OTHER))]
    message = Recipient.choose([offered], NODE, SESSION).seal(values, Entropy())
    suite = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
    info = msgspec.msgpack.encode(("strongroom node envelope 1", "x25519", NODE, SESSION))
    cipher = AESGCM(suite.decrypt(message.sealed_key, private, info))
    associated = msgspec.msgpack.encode(("second", 7))
    assert cipher.decrypt((1).to_bytes(12), message.values[1].sealed, associated) == OTHER


def test_cached_decryption_key_applies_only_to_its_own_message_and_session() -> None:
    keys = generate_keys(EnvelopeSuite.X25519)
    first, other = (
        staged(seal_values(keys), EnvelopeSuite.X25519, SESSION)[FIRST] for _ in range(2)
    )
    with keys.opening() as open_value:
        assert open_value(first).reveal() == open_value(other).reveal() == CANARY
        with pytest.raises(OpenFailed):
            open_value(replace(first, session_id="session2"))
