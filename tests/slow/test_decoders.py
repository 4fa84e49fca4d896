"""Decoders raise only their declared errors on any input, and never quote the input.

`make fuzz` runs the same targets for longer, guided by coverage.
"""

import subprocess
import sys
from typing import Final

import pytest
from hypothesis import HealthCheck, given, settings

from strongroom.cluster.protocol.errors import InvalidRequest, MalformedMessage
from tests.search.fuzz.every_target import TARGETS
from tests.search.fuzz.mutations import build_input_strategy
from tests.search.fuzz.target import CANARY, EchoedError, Target

pytestmark = [
    pytest.mark.threat("T-16"),
    # The library announces what it will refuse one day.
    pytest.mark.filterwarnings("ignore::cryptography.utils.CryptographyDeprecationWarning"),
]

EXAMPLES: Final = 40
BYTES_CHANGED: Final = 100
"""How many bytes of each target's sample inputs are mutated; `make fuzz` tries more."""


@pytest.mark.parametrize("name", TARGETS)
def test_decoder_raises_only_declared_errors_on_random_input(name: str) -> None:
    target = TARGETS[name]

    @settings(max_examples=EXAMPLES, database=None, suppress_health_check=list(HealthCheck))
    @given(data=build_input_strategy(target))
    def holds(data: bytes) -> None:
        target.check(data)

    holds()


@pytest.mark.parametrize(
    "name", [target.name for target in TARGETS.values() if not target.may_echo]
)
def test_decoder_raises_only_declared_errors_when_one_byte_is_changed(name: str, seed: int) -> None:
    """Random fuzzing rarely hits one-byte fields such as version numbers and type tags. So this
    test changes valid inputs one byte at a time, to find values that raise an unexpected exception.
    """
    target = TARGETS[name]
    places = [(data, at) for data in target.seeds for at in range(len(data))]
    stride = max(1, len(places) // BYTES_CHANGED)
    for data, at in places[seed % stride :: stride]:
        for changed in {data[at] ^ 1, data[at] ^ 0x80, (data[at] + 1) % 256}:
            target.check(data[:at] + bytes((changed,)) + data[at + 1 :])


@pytest.mark.parametrize("name", TARGETS)
def test_every_decoder_accepts_at_least_one_sample_input(name: str) -> None:
    """Mutating the samples would prove little if the decoder already refused the originals."""
    target = TARGETS[name]
    assert any(target.check(data) for data in target.seeds) or name in NEEDS_FILES


NEEDS_FILES: Final = {"hook-description"}
"""Targets that accept no sample input by itself, because the input refers to other files."""


def _echo_input(data: bytes) -> None:
    raise InvalidRequest(f"cannot read {data.decode()}")


def _echo_input_in_cause(data: bytes) -> None:
    try:
        int(data)
    except ValueError as error:
        raise MalformedMessage from error


def _raise_undeclared_error(data: bytes) -> None:
    data.decode("ascii")


@pytest.mark.parametrize("run", [_echo_input, _echo_input_in_cause])
def test_fuzz_check_detects_an_error_that_quotes_the_input(run: object) -> None:
    with pytest.raises(EchoedError):
        Target("planted", run, (CANARY,)).check(CANARY)  # type: ignore[arg-type]  # one of the two above


def test_fuzz_check_detects_an_undeclared_error() -> None:
    with pytest.raises(UnicodeDecodeError):
        Target("planted", _raise_undeclared_error, (b"",)).check(b"\xff")


@pytest.mark.long
def test_decoders_handle_memory_bombs_within_a_memory_limit() -> None:
    """A memory bomb is a small input that is crafted to make a decoder allocate a huge amount of
    memory. The decoders get such inputs in a separate process with little memory, so that any such
    allocation fails the test.
    """
    done = subprocess.run(
        [sys.executable, "-m", "tests.search.fuzz.bombs"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr[-2000:]
    assert done.stdout.split() == ["limited", *TARGETS]
