"""A form's body is read byte for byte, in bounded memory."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.features.ui.forms.multipart import BODY_LIMIT, MOST_PARTS, parse_parts
from strongroom.cluster.protocol.errors import InvalidRequest
from tests.harness.browser.web_forms import BOUNDARY, MULTIPART, encode_multipart

PIECES = st.sampled_from([b"\r", b"\n", b"\r\n", b"--", b"\0", b"\xff", BOUNDARY[:-1].encode()])


@given(st.lists(PIECES).map(b"".join))
def test_a_file_keeps_every_byte(content: bytes) -> None:
    parts = parse_parts(
        MULTIPART, encode_multipart({"name": "\u00e9", "file": content, "last": ""})
    )
    assert parts.values["file"].reveal() == content
    assert parts.texts == {"name": "\u00e9", "last": ""}
    assert parts.cut_at == ""


def test_a_body_that_ends_early_stores_no_part_of_a_value() -> None:
    body = encode_multipart({"value": "secret"})
    for length in range(len(body) - len("\r\n")):
        with pytest.raises(InvalidRequest):
            parse_parts(MULTIPART, body[:length])


def test_a_long_body_names_the_field_in_which_it_was_cut() -> None:
    body = encode_multipart({"name": "db", "file": bytes(BODY_LIMIT)})[: BODY_LIMIT + 1]
    parts = parse_parts(MULTIPART, body)
    assert parts.texts == {"name": "db"}
    assert parts.cut_at == "file"


def test_the_number_of_fields_is_limited() -> None:
    part, end = encode_multipart({"secret": "a"}).rsplit(b"--" + BOUNDARY.encode(), 1)
    last = b"--" + BOUNDARY.encode() + end
    assert parse_parts(MULTIPART, part * 3 + last).texts == {"secret": "a\na\na"}
    with pytest.raises(InvalidRequest):
        parse_parts(MULTIPART, part * (MOST_PARTS + 1) + last)


@pytest.mark.parametrize("kind", ["", "text/plain", "application/x-www-form-urlencoded"])
def test_other_encodings_are_refused(kind: str) -> None:
    with pytest.raises(InvalidRequest, match="open the form again"):
        parse_parts(kind, encode_multipart({"name": "db"}))
