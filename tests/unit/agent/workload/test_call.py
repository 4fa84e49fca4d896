"""Tests the client of the agent's socket, whose own fast JSON handling must agree with the `json`
module.
"""

import contextlib
import json
import os
import socket
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from strongroom.agent.workload import call as local_call
from strongroom.agent.workload.call import (
    MAX_BODY_BYTES,
    MAX_LINE_BYTES,
    Refused,
    TruncatedResponse,
    call,
)

NAMES = ["db", "a.b-c_9", "", "a b", 'a"b', "a\\", "é", "٣", "a\nb", "a\x00", "-", "{", "true"]


@pytest.mark.parametrize("name", NAMES, ids=repr)
def test_request_is_one_json_line_for_any_secret_name(name: str) -> None:
    fields: dict[str, object] = {"v": 1, "op": "get", "name": name, "since": 3}
    line = local_call._line(fields)
    assert json.loads(line) == fields
    assert line.count(b"\n") == 1


def test_request_encodes_booleans_null_lists_and_floats_as_json() -> None:
    fields: dict[str, object] = {"v": 1, "yes": True, "none": None, "list": ["a"], "half": 0.5}
    assert json.loads(local_call._line(fields)) == fields


@pytest.mark.parametrize(
    ("line", "size"),
    [
        (b'{"v": 1, "ok": true, "size": 5}\n', 5),
        (b'{"v":1,"size":5,"ok":true}\n', 5),
        (b'{"v": 1, "ok": true, "size": %d}\n' % MAX_BODY_BYTES, MAX_BODY_BYTES),
    ],
)
def test_response_size_is_parsed_regardless_of_key_order_and_spacing(line: bytes, size: int):
    assert local_call._parse_header(line) == size


@pytest.mark.parametrize(
    "line",
    [
        b'{"v": 1, "ok": true, "size": %d}\n' % (MAX_BODY_BYTES + 1),
        b'{"v": 1, "ok": true, "size": 5}',
        b'{"v": 1, "ok": true, "size": -5}\n',
        b'{"v": 1, "ok": true, "size": 5, "size": x}\n',
        b'{"v": 1, "ok": true, "size": "5"}\n',
        b'{"v": 1, "ok": true, "size": }\n',
        b'{"v": 2, "ok": true, "size": 5}\n',
        b"[" * 100_000 + b"\n",
        b"",
    ],
    ids=lambda line: repr(line[:50]),
)
def test_malformed_response_header_is_refused(line: bytes) -> None:
    with pytest.raises(ValueError, match=r"malformed|Expecting"):
        local_call._parse_header(line)


def call_fake_server(path: Path, respond: Callable[[socket.socket], None]) -> bytes:
    """Start a fake agent on the Unix socket `path`, request the secret `db` from it with the real
    client, and return the value received. The function `respond` writes the fake agent's reply.
    """
    with socket.socket(socket.AF_UNIX) as listening:
        listening.settimeout(30)
        listening.bind(str(path))
        listening.listen()

        def serve() -> None:
            connection, _ = listening.accept()
            with connection:
                connection.recv(65_536)
                # The client disconnects once it has the value, so later writes can fail.
                with contextlib.suppress(BrokenPipeError):
                    respond(connection)

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            return call(path, "get", "db")
        finally:
            thread.join(30)


@pytest.mark.parametrize("step", [1, 40, 1_000_000])
def test_response_is_read_regardless_of_chunk_size(tmp_path: Path, step: int) -> None:
    value = os.urandom(300)
    raw = b'{"v": 1, "ok": true, "size": 300}\n' + value + b"more"

    def respond(connection: socket.socket) -> None:
        for at in range(0, len(raw), step):
            connection.sendall(raw[at : at + step])

    assert call_fake_server(tmp_path / "s", respond) == value


def test_a_large_value_is_read_whole(tmp_path: Path) -> None:
    value = os.urandom(MAX_BODY_BYTES)
    head = b'{"v": 1, "ok": true, "size": %d}\n' % len(value)
    assert call_fake_server(tmp_path / "s", lambda peer: peer.sendall(head + value)) == value


@pytest.mark.parametrize(
    ("raw", "meaning"),
    [
        (b"", ValueError),
        (b'{"v": 1, "ok": true, "size": 3}', ValueError),
        (b'{"v": 1, "ok": true, "size": 3}\nab', TruncatedResponse),
        (b" " * MAX_LINE_BYTES + b'{"v": 1, "ok": true, "size": 0}\n', ValueError),
        (b'{"v": 1, "ok": false, "code": "locked", "message": "no"}\n', Refused),
    ],
    ids=["nothing", "no line", "cut short", "too long a line", "refused"],
)
def test_client_raises_on_a_truncated_response_or_an_error_response(
    tmp_path: Path, raw: bytes, meaning: type[Exception]
) -> None:
    with pytest.raises(meaning):
        call_fake_server(tmp_path / "s", lambda peer: peer.sendall(raw))
