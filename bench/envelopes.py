"""Measures the cost of encrypting secret values for a node, by cipher suite and batch size."""

import os
import time
from collections.abc import Callable
from typing import Final

from bench.rows import Row
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.node_envelope import EnvelopeSuite, NodeKeys, Recipient, staged
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import Values, VersionKey

NODE, SESSION = "node", "session"
VALUE_BYTES: Final = 1_024
BATCHES: Final = {1: 200, 100: 20}
"""Maps each number of values per message to the number of messages that a round times."""
ROUNDS: Final = 7


def measure_envelopes() -> list[Row]:
    """Time a manager's encryption and a node's decryption of values, both in this process."""
    return [
        row for suite in EnvelopeSuite for count in BATCHES for row in _measure_suite(suite, count)
    ]


def _measure_suite(suite: EnvelopeSuite, count: int) -> list[Row]:
    keys, entropy = NodeKeys.generate(NODE, (suite,)), Entropy()
    recipient = Recipient.choose(keys.public_keys(), NODE, SESSION)
    values = [
        (VersionKey(f"{number:026}", 1), SecretBytes(os.urandom(VALUE_BYTES)))
        for number in range(count)
    ]
    message = recipient.seal(values, entropy)
    what = f"a value of 1 KiB, {count} a message ({suite})"
    return [
        Row.of(
            f"seal {what}", "µs", _time_per_value(lambda: recipient.seal(values, entropy), count)
        ),
        Row.of(
            f"open {what}", "µs", _time_per_value(lambda: _open_values(keys, suite, message), count)
        ),
    ]


def _open_values(keys: NodeKeys, suite: EnvelopeSuite, message: Values) -> None:
    with keys.opening() as open_value:
        for value in staged(message, suite, SESSION).values():
            open_value(value).wipe()


def _time_per_value(work: Callable[[], object], count: int) -> list[float]:
    """Time `work`, which handles `count` values; return each round's microseconds per value."""
    found = []
    for _ in range(ROUNDS):
        started = time.perf_counter()
        for _ in range(BATCHES[count]):
            work()
        found.append((time.perf_counter() - started) / BATCHES[count] / count * 1e6)
    return found
