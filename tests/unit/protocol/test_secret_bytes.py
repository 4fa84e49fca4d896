"""Tests that `SecretBytes` does not leak its value through formatting, copying or serialisation."""

import copy
import json
import pickle
from collections.abc import Callable
from dataclasses import asdict, dataclass

import msgspec
import pytest

from strongroom.cluster.protocol.secret_bytes import SecretBytes

CANARY = b"canary-51c2"


@dataclass
class Holder:
    value: SecretBytes


@pytest.mark.parametrize(
    "show",
    [
        repr,
        str,
        ascii,
        lambda secret: f"{secret}",
        lambda secret: f"{secret!r:>40}",
        lambda secret: "%s %r" % (secret, secret),  # noqa: UP031  # as a log call formats
        lambda secret: repr([secret]),
        lambda secret: repr(Holder(secret)),
    ],
)
def test_repr_str_and_format_are_redacted(show: Callable[[SecretBytes], str]) -> None:
    text = show(SecretBytes(CANARY))
    assert "redacted" in text
    assert CANARY.decode() not in text


@pytest.mark.parametrize(
    "leak",
    [
        pickle.dumps,
        copy.copy,
        copy.deepcopy,
        json.dumps,
        msgspec.json.encode,
        msgspec.msgpack.encode,
        hash,
        lambda secret: asdict(Holder(secret)),
        bytes,
        list,
    ],
)
def test_copying_serialising_or_hashing_secret_raises_type_error(
    leak: Callable[[SecretBytes], object],
) -> None:
    with pytest.raises(TypeError):
        leak(SecretBytes(CANARY))


def test_reveal_returns_the_value() -> None:
    assert SecretBytes(CANARY).reveal() == CANARY
    assert len(SecretBytes(CANARY)) == len(CANARY)
    assert not SecretBytes(b"")


def test_wipe_leaves_zeros_of_the_same_length() -> None:
    secret = SecretBytes(CANARY)
    secret.wipe()
    assert secret.reveal() == bytes(len(CANARY))


def test_secret_bytes_keeps_its_value_when_the_source_buffer_is_overwritten() -> None:
    source = bytearray(CANARY)
    secret = SecretBytes(source)
    source[:] = bytes(len(source))
    assert secret.reveal() == CANARY


def test_secret_bytes_objects_compare_by_value_but_never_equal_plain_bytes() -> None:
    assert SecretBytes(CANARY) == SecretBytes(CANARY)
    assert SecretBytes(CANARY) != SecretBytes(CANARY + b"x")
    assert SecretBytes(CANARY) != CANARY
