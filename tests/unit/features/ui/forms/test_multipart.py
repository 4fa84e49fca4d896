"""Tests that multipart form bodies are parsed exactly and within size limits."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.features.ui.forms.multipart import BODY_LIMIT, MOST_PARTS, parse_parts
from strongroom.cluster.protocol.errors import InvalidRequest
from tests.harness.browser.web_forms import BOUNDARY, MULTIPART, encode_multipart

PIECES = st.sampled_from([b"\r", b"\n", b"\r\n", b"--", b"\0", b"\xff", BOUNDARY[:-1].encode()])


@given(st.lists(PIECES).map(b"".join))
def test_uploaded_file_is_parsed_byte_for_byte(content: bytes) -> None:
    parts = parse_parts(
        MULTIPART, encode_multipart({"name": "\u00e9", "file": content, "last": ""})
    )
    assert parts.values["file"].reveal() == content
    assert parts.texts == {"name": "\u00e9", "last": ""}
    assert parts.cut_at == ""


def test_truncated_multipart_body_is_refused() -> None:
    body = encode_multipart({"value": "secret"})
    for length in range(len(body) - len("\r\n")):
        with pytest.raises(InvalidRequest):
            parse_parts(MULTIPART, body[:length])


def test_oversized_body_reports_the_field_that_exceeded_the_limit() -> None:
    body = encode_multipart({"name": "db", "file": bytes(BODY_LIMIT)})[: BODY_LIMIT + 1]
    parts = parse_parts(MULTIPART, body)
    assert parts.texts == {"name": "db"}
    assert parts.cut_at == "file"


def test_form_with_too_many_fields_is_refused() -> None:
    part, end = encode_multipart({"secret": "a"}).rsplit(b"--" + BOUNDARY.encode(), 1)
    last = b"--" + BOUNDARY.encode() + end
    assert parse_parts(MULTIPART, part * 3 + last).texts == {"secret": "a\na\na"}
    with pytest.raises(InvalidRequest):
        parse_parts(MULTIPART, part * (MOST_PARTS + 1) + last)


@pytest.mark.parametrize("kind", ["", "text/plain", "application/x-www-form-urlencoded"])
def test_content_types_other_than_multipart_are_refused(kind: str) -> None:
    with pytest.raises(InvalidRequest, match="open the form again"):
        parse_parts(kind, encode_multipart({"name": "db"}))


def test_text_field_that_is_not_utf_8_is_refused() -> None:
    body = encode_multipart({"labels": "city=Koln"}).replace(b"Koln", b"K\xf6ln")
    with pytest.raises(InvalidRequest, match="labels is not UTF-8"):
        parse_parts(MULTIPART, body)


@pytest.mark.parametrize("start", ["", "a"])
def test_oversized_text_field_is_reported_even_if_the_cut_splits_a_character(start: str) -> None:
    body = encode_multipart({"labels": start + "\u00e9" * BODY_LIMIT})[: BODY_LIMIT + 1]
    assert parse_parts(MULTIPART, body).cut_at == "labels"
