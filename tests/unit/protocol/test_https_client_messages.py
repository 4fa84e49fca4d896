"""Tests how the client serialises HTTP requests, parses responses and limits its buffering."""

import pytest

from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.https_client import (
    IDLE_LIMIT,
    BrokenResponse,
    ResponseParser,
    request_bytes,
)

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"transfer-encoding: chunked\r\n\r\n"


def parse_response(raw: bytes, step: int, method: str = "GET") -> tuple[ResponseParser, bytes]:
    """Feed the HTTP response `raw` to a parser, `step` bytes at a time; return the parser and body.

    If the parser still expects data at the end, tell it that the connection has closed.
    """
    parser, body = ResponseParser(method), b""
    for at in range(0, len(raw), step):
        body += b"".join(parser.feed(raw[at : at + step]))
    if not parser.done:
        body += b"".join(parser.feed(b""))
    return parser, body


RESPONSES = {
    "length": (OK + b"Content-Length: 5\r\nX:  a b \t\r\n\r\nhello", 200, b"hello"),
    "chunks": (CHUNKED + b"3\r\nhel\r\n2;ext=1\r\nlo\r\n0\r\nx: trailer\r\n\r\n", 200, b"hello"),
    "to the end": (OK + b"connection: close\r\n\r\nhello", 200, b"hello"),
    "announced": (b"HTTP/1.1 100 Continue\r\nx: no\r\n\r\n" + OK + b"\r\nhello", 200, b"hello"),
    "nothing": (b"HTTP/1.1 204 No Content\r\n\r\n", 204, b""),
    "more behind": (b"HTTP/1.1 404 No\r\ncontent-length: 2\r\n\r\nnoHTTP/1.1 \x00", 404, b"no"),
    "another behind": (OK + b"content-length: 2\r\n\r\nno" + OK + b"\r\nagain", 200, b"no"),
}


@pytest.mark.parametrize("step", [1, 7, 10_000])
@pytest.mark.parametrize(("raw", "status", "body"), RESPONSES.values(), ids=list(RESPONSES))
def test_response_is_parsed_in_pieces_of_any_size(
    raw: bytes, status: int, body: bytes, step: int
) -> None:
    parser, found = parse_response(raw, step)
    assert parser.status == status
    assert found == body
    assert parser.done is True


def test_header_names_are_lowercased_and_values_stripped() -> None:
    parser, _ = parse_response(
        OK + b"X-One:  a b \t\r\nContent-Length: 0\r\nx-one: second\r\n\r\n", 10_000
    )
    assert parser.headers == {"x-one": "second", "content-length": "0"}
    parser, _ = parse_response(RESPONSES["announced"][0], 10_000)
    assert parser.headers == {}
    parser, _ = parse_response(RESPONSES["chunks"][0], 10_000)
    assert parser.headers == {"transfer-encoding": "chunked"}


def test_response_to_head_request_has_no_body() -> None:
    parser, body = parse_response(OK + b"content-length: 5\r\n\r\n", 10_000, "HEAD")
    assert parser.status == 200
    assert parser.done is True
    assert body == b""


BROKEN = {
    "nothing": b"",
    "half a head": OK + b"x: ",
    "an announcement alone": b"HTTP/1.1 100 Continue\r\n\r\n",
    "half a body": OK + b"content-length: 10\r\n\r\nhalf",
    "half the chunks": CHUNKED + b"3\r\nhel\r\n",
    "two lengths": OK + b"content-length: 5\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n",
    "a length of words": OK + b"content-length: five\r\n\r\nhello",
    "no size of a chunk": CHUNKED + b"x\r\nhel\r\n",
    "another protocol": b"SSH-2.0-OpenSSH_9.2\r\n",
    "a change of protocol": b"HTTP/1.1 101 No\r\nupgrade: x\r\nconnection: upgrade\r\n\r\nhello",
}


@pytest.mark.parametrize("step", [1, 10_000])
@pytest.mark.parametrize("raw", BROKEN.values(), ids=list(BROKEN))
def test_truncated_or_malformed_response_is_refused(raw: bytes, step: int) -> None:
    with pytest.raises(BrokenResponse):
        parse_response(raw, step)


ENDLESS = {
    "a header": (OK + b"x: ", b"y"),
    "headers": (OK, b"x: y\r\n"),
    "announcements": (b"HTTP/1.1 100 Continue\r\n\r\n", b"HTTP/1.1 100 Continue\r\n\r\n"),
    "a trailer": (CHUNKED + b"0\r\nx: ", b"y"),
    "an extension of a chunk": (CHUNKED + b"3;", b"y"),
}


@pytest.mark.parametrize(("start", "more"), ENDLESS.values(), ids=list(ENDLESS))
def test_endless_headers_trailers_or_chunk_extensions_are_refused(start: bytes, more: bytes):
    """A server, which may be unauthenticated, must not be able to exhaust the client's memory."""
    parser, fed = ResponseParser("GET"), 0

    def feed_past_limit() -> None:
        nonlocal fed
        while fed <= 2 * IDLE_LIMIT:
            fed += len(more * 1000)
            parser.feed(more * 1000)

    parser.feed(start)
    with pytest.raises(BrokenResponse):
        feed_past_limit()
    assert fed <= IDLE_LIMIT + len(more * 1000)


def test_size_limit_for_headers_does_not_apply_to_the_response_body() -> None:
    parser, size = ResponseParser("GET"), 0
    parser.feed(CHUNKED)
    for _ in range(3 * IDLE_LIMIT // 10):
        size += len(b"".join(parser.feed(b"4\r\nabcd\r\n")))
    assert size == 3 * IDLE_LIMIT // 10 * 4


def test_request_is_serialised_with_content_length_and_connection_close() -> None:
    assert request_bytes("PUT", "/v1/a?b=c", [("host", "m:1"), ("x", "a b")], b"\x00body") == (
        b"PUT /v1/a?b=c HTTP/1.1\r\nhost: m:1\r\nx: a b\r\nconnection: close\r\n"
        b"content-length: 5\r\n\r\n\x00body"
    )
    assert request_bytes("GET", "/", [], None).endswith(b"content-length: 0\r\n\r\n")


HOSTILE = [("/\r\nx: y", ()), ("/a b", ()), ("", ()), ("/é", ())] + [
    ("/", ((name, value),))
    for name, value in (
        ("x", "a\r\ny: b"), ("x", "a\nb"), ("x", "a\x00b"), ("x", " a"), ("x", "a "), ("x", "é"),
        ("x y", "z"), ("x:", "z"), ("", "z"), ("x\r\ny", "z"),
    )
]  # fmt: skip


@pytest.mark.parametrize(("target", "headers"), HOSTILE, ids=str)
def test_illegal_characters_in_target_or_header_are_refused(
    target: str, headers: tuple[tuple[str, str], ...]
) -> None:
    with pytest.raises(InvalidRequest):
        request_bytes("GET", target, headers, None)
