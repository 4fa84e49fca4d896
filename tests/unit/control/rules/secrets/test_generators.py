"""Tests generated secret values: their alphabets, their strength, and custom value formats."""

import asyncio
import json
import re
import subprocess
import threading
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from strongroom.cluster.control.generator_pool import MAX_CONCURRENT, GeneratorPool
from strongroom.cluster.control.rules.secrets.generators import (
    MAX_FORMAT,
    MOST_CHARACTERS,
    Generator,
    Recipe,
    recipe,
)
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.clients.signing import require_ssh_keygen
from tests.harness.clusters.running import wait_until
from tests.harness.fakes.entropy import SeededEntropy


def test_generated_password_has_only_characters_that_need_no_quoting(seed: int) -> None:
    value = recipe("password", 4096).make(SeededEntropy(seed)).reveal().decode()
    assert len(value) == 4096
    assert set(value) <= set("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_")
    # Each of the 64 comes about 64 times; one that never came would say that bits are lost.
    assert len(set(value)) == 64


@pytest.mark.parametrize("kind", ["password", "hex"])
def test_generated_values_are_distinct(seed: int, kind: str) -> None:
    entropy = SeededEntropy(seed)
    assert len({recipe(kind).make(entropy).reveal() for _ in range(100)}) == 100


def test_length_of_a_generated_hex_value_counts_digits_not_bytes(seed: int) -> None:
    value = recipe("hex", 34).make(SeededEntropy(seed)).reveal().decode()
    assert len(value) == 34
    assert len(bytes.fromhex(value)) == 17


def test_rsa_key_is_pkcs8(seed: int) -> None:
    pem = recipe("rsa", 2048).make(SeededEntropy(seed)).reveal()
    key = load_pem_private_key(pem, password=None)
    assert isinstance(key, rsa.RSAPrivateKey)
    assert key.key_size == 2048
    assert key.public_key().public_numbers().e == 65_537
    assert pem.startswith(b"-----BEGIN PRIVATE KEY")


def test_ed25519_key_is_pkcs8(seed: int) -> None:
    pem = recipe("ed25519").make(SeededEntropy(seed)).reveal()
    assert isinstance(load_pem_private_key(pem, password=None), ed25519.Ed25519PrivateKey)


@pytest.mark.parametrize(
    ("kind", "length"), [("password", 32), ("hex", 64), ("rsa", 3072), ("ed25519", 0)]
)
def test_generator_uses_a_default_length_if_none_is_given(kind: str, length: int) -> None:
    assert recipe(kind).length == length


@pytest.mark.parametrize(
    ("kind", "length"),
    [
        ("password", 15),
        ("password", 4097),
        ("password", -1),
        ("hex", 31),
        ("hex", 33),
        ("hex", 4098),
        ("rsa", 1024),
        ("rsa", 8192),
        ("ed25519", 32),
        ("dice", 0),
        ("", 0),
        ("PASSWORD", 0),
    ],
)
def test_unknown_generator_or_invalid_length_is_refused(kind: str, length: int) -> None:
    with pytest.raises(InvalidRequest):
        recipe(kind, length)


# --- making them -----------------------------------------------------------------------------


@dataclass(frozen=True)
class BlockingRecipe(Recipe):
    """A fake generator of secret values that blocks until the test sets the event `may_end`. The
    counter `begun` shows how many generations have started for each caller.
    """

    begun: Counter[str] = field(default_factory=Counter)
    may_end: threading.Event = field(default_factory=threading.Event)
    of: str = ""

    def make(self, entropy: Entropy) -> SecretBytes:
        self.begun[self.of] += 1
        self.may_end.wait()
        return SecretBytes(b"value")


@pytest.mark.threat("T-71")
async def test_generator_pool_limits_concurrency_in_total_and_per_caller(seed: int) -> None:
    """A caller who requests many generated values must not block other callers, nor gain an extra
    thread by cancelling a request.
    """
    maker, begun, may_end = GeneratorPool(SeededEntropy(seed)), Counter[str](), threading.Event()
    tasks = []
    for caller in ("red",) * 10 + ("blue", "green"):
        slow = BlockingRecipe(Generator.PASSWORD, 32, begun, may_end, caller)
        tasks.append(asyncio.create_task(maker.make(slow, caller)))
        await asyncio.sleep(0)
    try:
        await asyncio.to_thread(
            wait_until, lambda: begun.total() == MAX_CONCURRENT, "two are begun"
        )
        assert begun == {"red": 1, "blue": 1}
        tasks[0].cancel()
        await asyncio.wait(tasks[:1])
        await asyncio.sleep(0.05)
        assert begun.total() == MAX_CONCURRENT
    finally:
        may_end.set()
    await asyncio.gather(*tasks[1:])
    assert begun == {"red": 10, "blue": 1, "green": 1}


def generate_text(text: str, seed: int) -> str:
    return recipe(text).make(SeededEntropy(seed)).reveal().decode()


def test_format_keeps_literal_text_and_fills_each_random_part_separately(seed: int) -> None:
    text = '{"user": "wäb_{a:8}", "in": {"password": "{b:32}"}, "again": "{b:32}", "k": "{h:64}"}'
    found = json.loads(generate_text(text, seed))
    assert re.fullmatch(r"wäb_[a-z2-7]{8}", found["user"])
    assert re.fullmatch(r"[A-Za-z0-9_-]{32}", found["in"]["password"])
    assert re.fullmatch(r"[0-9a-f]{64}", found["k"])
    assert found["again"] != found["in"]["password"]


@pytest.mark.parametrize(("letter", "size"), [("a", 32), ("b", 64), ("h", 16)])
def test_generator_uses_every_character_of_its_alphabet(letter: str, size: int, seed: int) -> None:
    assert len(set(generate_text(f"{{{letter}:4096}}", seed))) == size


@pytest.mark.parametrize("text", ["{b:16}", "{a:20}", "{h:24}", "pw-{b:16}{b:1}", "{a: 1} {b:16}"])
def test_password_pattern_is_accepted_if_one_placeholder_has_96_random_bits(text: str) -> None:
    assert recipe(text).generator.value == text


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("{b:15}", "too easy to guess"),
        ("{a:19}", "too easy to guess"),
        ("{b:15}{b:15}", "too easy to guess"),
        ('{"password": "hunter22"}', "too easy to guess"),
        ("{b:16}{c:16}", "the random parts of a format are"),
        ("{b:16}{b32}", "the random parts of a format are"),
        ("{b:16}{b:016}", "the random parts of a format are"),
        ("{b:16}{b:99999}", "the random parts of a format are"),
        ("{b:16}{user}", "the random parts of a format are"),
        ("{b:4096}{b:1}", f"at most {MOST_CHARACTERS}"),
        ("{b:16}\x1b[2J", "a format is text"),
        ("{b:16}" + "x" * MAX_FORMAT, "a format is text"),
    ],
)
def test_weak_or_malformed_formats_are_refused_with_the_reason(text: str, reason: str) -> None:
    with pytest.raises(InvalidRequest, match=reason):
        recipe(text)


def test_custom_value_format_cannot_be_combined_with_a_length_option() -> None:
    with pytest.raises(InvalidRequest, match="leave length out"):
        recipe("{b:32}", 32)


@pytest.mark.parametrize("generator", ["password", "{b:16}"])
def test_generated_password_never_starts_with_a_hyphen(seed: int, generator: str) -> None:
    entropy = SeededEntropy(seed)
    first = {recipe(generator).make(entropy).reveal()[:1] for _ in range(3_000)}
    assert len(first) == 63
    assert b"-" not in first


@pytest.mark.parametrize(("generator", "length"), [("ssh-ed25519", 0), ("rsa", 2048)])
def test_openssh_loads_generated_key_and_derives_the_same_public_key(
    tmp_path: Path, generator: str, length: int
) -> None:
    made = recipe(generator, length)
    value = made.make(Entropy())
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_bytes(value.reveal())
    (tmp_path / "public").write_text(shown := made.derive_public_key(value))

    def run_keygen(*words: str) -> str:
        command = [require_ssh_keygen(), *words]
        return subprocess.check_output(command, cwd=tmp_path, text=True, timeout=60).strip()

    line = run_keygen("-i", "-m", "PKCS8", "-f", "public") if generator == "rsa" else shown
    assert run_keygen("-y", "-f", "key") == line
