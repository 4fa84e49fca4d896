"""The agent decrypts values only while it writes their files, and then wipes them from memory."""

import pytest

from strongroom.agent.mounts.values import AvailableValues
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.node_envelope import (
    EnvelopeSuite,
    NodeKeys,
    Recipient,
    SealedValue,
    staged,
)
from strongroom.cluster.protocol.errors import MountRefused
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import FileSpec, VersionKey

KEYS = NodeKeys.generate("node1", (EnvelopeSuite.X25519,))
FIRST, SECOND = VersionKey("first", 1), VersionKey("second", 1)


def build_file(name: str) -> FileSpec:
    return FileSpec(name, name, name, 1, None, None, 0o440, wipe_on_lease_loss=False)


def seal_values(*names: str, node: str = "node1") -> dict[VersionKey, SealedValue]:
    recipient = Recipient.choose(KEYS.public_keys(), node, "s")
    values = [(VersionKey(name, 1), SecretBytes(name.encode())) for name in names]
    return staged(recipient.seal(values, Entropy()), EnvelopeSuite.X25519, "s")


def test_values_are_decrypted_inside_with_block_and_wiped_after_it() -> None:
    with KEYS.opening() as open_value:
        at_hand = AvailableValues(seal_values("first", "second"), open_value, {})
        with at_hand.of([build_file("first"), build_file("first")]) as values:
            assert {key: value.reveal() for key, value in values.items()} == {FIRST: b"first"}
            kept = values[FIRST]
        assert not any(kept.reveal())
        with at_hand.of([build_file("first")]) as again:
            assert again[FIRST].reveal() == b"first"


def test_cached_plaintext_secret_is_not_wiped_after_use() -> None:
    resting = {FIRST: SecretBytes(b"resting")}
    with KEYS.opening() as open_value:
        at_hand = AvailableValues(seal_values("second"), open_value, resting)
        with at_hand.of([build_file("first"), build_file("second")]) as values:
            assert values[FIRST].reveal() == b"resting"
    assert resting[FIRST].reveal() == b"resting"


def test_error_for_a_missing_value_includes_the_secret_name() -> None:
    with KEYS.opening() as open_value:
        at_hand = AvailableValues({}, open_value, {})
        with (
            pytest.raises(MountRefused, match="first has not arrived"),
            at_hand.of([build_file("first")]),
        ):
            pass
    assert at_hand.unopened == ()


def test_failure_to_decrypt_one_secret_wipes_the_secrets_already_decrypted() -> None:
    mixed = {**seal_values("first"), **seal_values("second", node="node2")}
    opened: list[SecretBytes] = []
    with KEYS.opening() as open_value:

        def watched(value: SealedValue) -> SecretBytes:
            opened.append(open_value(value))
            return opened[-1]

        at_hand = AvailableValues(mixed, watched, {})
        files = [build_file("first"), build_file("second")]
        with pytest.raises(MountRefused, match="second was not sealed"), at_hand.of(files):
            pass
    assert at_hand.unopened == (SECOND,)
    assert [any(value.reveal()) for value in opened] == [False]
