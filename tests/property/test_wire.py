"""Session messages survive encoding and decoding, and invalid bytes raise `MalformedMessage`."""

from typing import get_args, get_type_hints

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import MalformedMessage
from strongroom.cluster.protocol.wire import FromAgent, FromManager, Value, Values

INT64 = st.integers(min_value=-(2**63), max_value=2**63 - 1)
st.register_type_strategy(int, INT64)
st.register_type_strategy(float, st.floats(allow_nan=False))
st.register_type_strategy(str, st.text(max_size=20))
st.register_type_strategy(bytes, st.binary(max_size=20))

CANARY = b"canary-88d1"


def with_every_field(kind):
    """Return a Hypothesis strategy for instances of the class `kind`, with every field generated.

    No field is left at its default, because Hypothesis cannot use the fields' default factories.
    """
    return st.builds(kind, **{name: st.from_type(of) for name, of in get_type_hints(kind).items()})


st.register_type_strategy(wire.ServiceResult, with_every_field)


def messages(union: object) -> st.SearchStrategy[msgspec.Struct]:
    return st.one_of([with_every_field(kind) for kind in get_args(union)])


@given(message=messages(FromAgent))
def test_agent_message_survives_encoding_and_decoding(message: FromAgent) -> None:
    assert wire.decode_from_agent(wire.encode(message)) == message


@given(message=messages(FromManager))
def test_manager_message_survives_encoding_and_decoding(message: FromManager) -> None:
    assert wire.decode_from_manager(wire.encode(message)) == message


BAD_UTF8 = msgspec.msgpack.encode({"type": "resync", "held": []}).replace(b"resync", b"\xff" * 6)
DEEP = b"\x91" * 10_000


@example(data=b"")
@example(data=BAD_UTF8)
@example(data=DEEP)
@given(data=st.binary(max_size=200))
def test_random_bytes_raise_malformed_message(data: bytes) -> None:
    with pytest.raises(MalformedMessage):
        wire.decode_from_agent(data)
    with pytest.raises(MalformedMessage):
        wire.decode_from_manager(data)


@given(message=messages(FromAgent), place=st.integers(min_value=0), byte=st.integers(0, 255))
def test_damaged_message_decodes_or_raises_malformed_message(
    message: FromAgent, place: int, byte: int
) -> None:
    data = bytearray(wire.encode(message))
    data[place % len(data)] = byte
    try:
        wire.decode_from_agent(bytes(data))
    except MalformedMessage:
        return


@given(message=messages(FromAgent))
def test_agent_message_does_not_decode_as_manager_message(message: FromAgent) -> None:
    with pytest.raises(MalformedMessage):
        wire.decode_from_manager(wire.encode(message))


def test_oversized_session_message_is_refused_as_malformed() -> None:
    with pytest.raises(MalformedMessage):
        wire.decode_from_agent(bytes(wire.MAX_AGENT_MESSAGE_BYTES + 1))
    with pytest.raises(MalformedMessage):
        wire.decode_from_manager(bytes(wire.MAX_MESSAGE_BYTES + 1))


def test_repr_of_a_message_carrying_secret_values_hides_them() -> None:
    values = Values((Value("id", 1, CANARY),))
    assert CANARY.decode() not in repr(values)


def test_decoding_error_does_not_quote_the_malformed_message() -> None:
    data = wire.encode(Values((Value("id", 1, CANARY),)))
    with pytest.raises(MalformedMessage) as caught:
        wire.decode_from_agent(data)
    assert CANARY.decode() not in f"{caught.value} {caught.value.__cause__}"
