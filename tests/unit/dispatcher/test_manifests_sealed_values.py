"""Values for a node are encrypted and split into messages, and their plaintext is wiped."""

from strongroom.cluster.dispatcher.manifests import sealed_values
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.node_envelope import EnvelopeSuite, NodeKeys, Recipient, staged
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import VersionKey

SUITE = EnvelopeSuite.X25519
NODE_KEYS = NodeKeys.generate("node1", (SUITE,))


class FakeValues:
    """A source of secret values of given sizes, which records each value that it returns."""

    def __init__(self, *sizes: int) -> None:
        self.sizes = sizes
        self.opened: list[SecretBytes] = []

    def keys(self) -> list[VersionKey]:
        return [VersionKey(str(number), 1) for number in range(len(self.sizes))]

    def open_value(self, key: VersionKey) -> SecretBytes:
        number = int(key.secret_id)
        self.opened.append(SecretBytes(bytes([number + 1]) * self.sizes[number]))
        return self.opened[-1]


def build_messages(vault: FakeValues) -> list[wire.Values]:
    recipient = Recipient.choose(NODE_KEYS.public_keys(), "node1", "s")
    return sealed_values(vault.keys(), vault.open_value, recipient, Entropy())


def test_messages_hold_every_value_once_and_in_order() -> None:
    vault = FakeValues(1, 600_000, 500_000, 1, 600_000)
    found = {}
    for message in build_messages(vault):
        assert len(wire.encode(message)) < wire.MAX_MESSAGE_BYTES
        with NODE_KEYS.opening() as open_value:
            for key, value in staged(message, SUITE, "s").items():
                found[key] = open_value(value).reveal()
    assert list(found) == vault.keys()
    assert [len(value) for value in found.values()] == list(vault.sizes)
    assert [value[0] for value in found.values()] == [1, 2, 3, 4, 5]


def test_values_are_split_at_the_message_size_limit() -> None:
    half = wire.VALUES_PER_MESSAGE_BYTES // 2
    assert [len(m.values) for m in build_messages(FakeValues(half, half, half))] == [2, 1]
    assert [len(m.values) for m in build_messages(FakeValues(half, half + 1))] == [1, 1]
    assert build_messages(FakeValues()) == []


def test_plaintext_values_are_wiped_after_encryption() -> None:
    vault = FakeValues(10, wire.VALUES_PER_MESSAGE_BYTES, 10)
    assert len(build_messages(vault)) == 3
    assert [any(value.reveal()) for value in vault.opened] == [False, False, False]
