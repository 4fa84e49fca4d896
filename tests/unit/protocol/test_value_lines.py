"""Which value a line of text stands for."""

import codecs

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.value_lines import as_given, check_meaning, dropped_from, line_of

BOM = codecs.BOM_UTF8


@pytest.mark.parametrize("text", ["pw", " two words ", "a\tb", "pä\u00a0ß\U0001f511", "'q'\\n"])
@pytest.mark.parametrize("mark", [b"", BOM])
@pytest.mark.parametrize("end", [b"", b"\n", b"\r\n", b"\r"])
def test_line_is_the_same_value_with_any_mark_and_ending(text, mark, end):
    value = SecretBytes(mark + text.encode() + end)

    check_meaning(value, "the value", is_key=False)

    assert line_of(value).reveal() == text.encode()
    assert bool(dropped_from(value)) == bool(mark + end)


@pytest.mark.parametrize(
    "content", [b"a\nb\n", b"a\n\nb\n\n", BOM + b"a\r\nb\r\n", b"a\rb\n", b"\x00a\n", b"\xe4\n"]
)
def test_several_lines_and_binary_data_stay_whole_also_for_a_key(content):
    value = SecretBytes(content)

    check_meaning(value, "the value", is_key=True)

    assert (line_of(value).reveal(), dropped_from(value)) == (content, [])


@pytest.mark.parametrize(
    ("content", "is_key"),
    [
        *((blank, False) for blank in (b"\n", b"\r\n", b" \t", b"\n\n", BOM, BOM + b"\r\n")),
        (codecs.BOM_UTF16_LE + "pw".encode("utf-16-le"), False),
        (codecs.BOM_UTF16_BE + "pw".encode("utf-16-be"), False),
        *((padded, False) for padded in (b"pw\n\n", b"pw\r\n \r\n", BOM + b"\npw")),
        (b"key\n", True),
        (BOM + b"key", True),
        ("päss\r\n".encode("cp1252"), False),
        ("Größe-€-2027\n".encode("cp1252"), False),
        ("été\r\n".encode("cp1252"), False),
        ("ключ\r\n".encode("cp1251"), False),
        ("pässwörd\n\n".encode("cp1252"), False),
    ],
)
def test_blank_or_ambiguous_value_is_refused(content, is_key):
    with pytest.raises(InvalidRequest, match="--raw"):
        check_meaning(SecretBytes(content), "the value", is_key=is_key)


@pytest.mark.parametrize("content", [b"p\xe4ss", b"\xe4\x90a\xfd\xc0z\n", b"p\xe4ss\nword\n"])
def test_other_bytes_that_are_not_utf_8_are_stored_whole(content):
    check_meaning(SecretBytes(content), "the value", is_key=False)
    assert line_of(SecretBytes(content)).reveal() == content


@given(st.lists(st.sampled_from([BOM, b"\r", b"\n", b" ", b"a", b"\xff"]), max_size=6))
def test_accepted_value_is_never_blank_and_loses_only_what_is_reported(parts):
    value = SecretBytes(b"".join(parts))
    try:
        check_meaning(value, "the value", is_key=False)
    except InvalidRequest:
        return

    assert line_of(value).reveal().strip()
    assert dropped_from(line_of(value)) == []
    assert as_given(line_of(value), dropped_from(value)) == value
