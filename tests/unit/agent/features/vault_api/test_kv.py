"""What Vault's clients are answered on a service's socket."""

import asyncio
import json
import os

import pytest

from strongroom.agent.features.vault_api import kv
from strongroom.agent.workload.call import call
from strongroom.agent.workload.socket import WorkloadServer
from tests.harness.components.node import Held
from tests.unit.agent.features.vault_api.client import get

HELD = Held(
    {
        "red": {
            "text": b"hunter2",
            "object": b'{"user": "web", "port": 5432}',
            "list": b"[1]",
            "binary": b"\xff\x00",
            "big": b"1" * 400_000,
        },
        "nested": {"myapp.db": b"deep"},
        "blue": {"blues": b"x"},
        "none": {},
    }
)


def ask(target, method="GET", service="red"):
    status, content = kv.handle_request(HELD, service, method, target)
    return status, json.loads(content.reveal())


@pytest.mark.parametrize(
    ("name", "data"),
    [
        ("text", {"value": "hunter2"}),
        ("object", {"user": "web", "port": 5432}),
        ("list", {"value": "[1]"}),
        ("binary", {"value": "/wA=", "encoding": "base64"}),
        ("big", {"value": "1" * 400_000}),
    ],
)
def test_a_value_is_data_in_both_versions_of_the_store(name, data):
    status, found = ask(f"/v1/secret/data/{name}")
    assert status == 200
    assert found["data"]["data"] == data
    assert found["data"]["metadata"] == {
        "created_time": "2026-01-02T00:00:00Z",
        "deletion_time": "",
        "destroyed": False,
        "version": 1,
        "custom_metadata": None,
    }
    assert ask(f"/v1/secret/{name}")[1]["data"] == data


def test_only_the_version_on_the_node_is_there():
    assert ask("/v1/secret/data/text?version=1")[0] == 200
    assert ask("/v1/secret/data/text?version=2") == (404, {"errors": []})


def test_names_are_listed_by_verb_and_by_query():
    names = sorted(HELD.values["red"])
    assert ask("/v1/secret/metadata/", "LIST")[1]["data"] == {"keys": names}
    for true in ("true", "True", "1"):
        assert ask(f"/v1/secret/metadata?list={true}")[1]["data"] == {"keys": names}
    assert ask("/v1/secret/metadata?list=false")[0] == 404
    assert ask("/v1/secret", "LIST")[1]["data"] == {"keys": names}
    assert ask("/v1/secret/", "LIST", "none") == (404, {"errors": []})


@pytest.mark.parametrize("path", ["data/blues", "data/nowhere", "blues", "metadata/blues", "data/"])
def test_what_others_have_is_not_there(path):
    assert ask(f"/v1/secret/{path}") == (404, {"errors": []})


@pytest.mark.parametrize("method", ["PUT", "POST", "PATCH", "DELETE"])
def test_nothing_can_be_written(method):
    status, answer = ask("/v1/secret/data/text", method)
    assert status == 403
    assert "strongroom secret" in answer["errors"][0]


@pytest.mark.parametrize("target", ["/v1/secret/data/text?version=x", "//[", "/v1/sys/mounts", "*"])
def test_other_addresses_are_refused(target):
    assert ask(target)[0] in {400, 404}


def test_status_is_asked_in_four_ways():
    """By `bao status`, and hvac's `read_health_status` and `is_initialized`."""
    answers = [ask(f"/v1/sys/{name}") for name in ("health", "seal-status", "init", "leader")]
    assert [status for status, _ in answers] == [200] * 4
    assert [found["initialized"] for _, found in answers[:3]] == [True] * 3
    assert answers[3][1]["ha_enabled"] is False


@pytest.mark.parametrize(
    "path", ["approle/login", "userpass/login/ada", "kubernetes/login", "k8s/prod/login"]
)
def test_every_login_gets_the_placeholder_token(path):
    status, found = ask(f"/v1/auth/{path}", "POST")
    assert status == 200
    assert found["auth"]["client_token"] == "none"
    assert found["auth"]["renewable"] is False


@pytest.mark.parametrize("path", ["auth/token/create", "secret/data/auth/x/login"])
def test_other_writes_are_no_logins(path):
    assert ask(f"/v1/{path}", "POST")[0] == 403


def test_a_slash_in_a_path_stands_for_a_dot():
    assert ask("/v1/secret/data/myapp/db", service="nested")[1]["data"]["data"] == {"value": "deep"}
    assert ask("/v1/secret/data/myapp/db")[0] == 404


async def test_head_is_answered_without_a_body(tmp_path):
    server = WorkloadServer(tmp_path / "run", HELD, kv.handle_request)
    path = await server.open("red", "red", os.geteuid(), os.getegid())
    reader, writer = await asyncio.open_unix_connection(str(path))
    try:
        writer.write(b"HEAD /v1/sys/health HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
        head, end, body = (await reader.read()).partition(b"\r\n\r\n")
        assert head[:12] == b"HTTP/1.1 200"
        assert end == b"\r\n\r\n"
        assert body == b""
    finally:
        writer.close()
        await server.close_all()


async def test_a_socket_answers_both_protocols(tmp_path):
    server = WorkloadServer(tmp_path / "run", HELD, kv.handle_request)
    path = await server.open("red", "red", os.geteuid(), os.getegid())
    try:
        status, answer = await asyncio.to_thread(get, path, "/v1/secret/data/text")
        assert status == 200
        assert answer["data"]["data"] == {"value": "hunter2"}
        assert await asyncio.to_thread(call, path, "get", "text") == b"hunter2"
    finally:
        await server.close_all()


@pytest.mark.needs_root
@pytest.mark.threat("T-19")
async def test_another_uid_is_refused_over_http(tmp_path):
    """Root is not the service either; the control is the test above, which root runs, too."""
    server = WorkloadServer(tmp_path / "run", HELD, kv.handle_request)
    path = await server.open("red", "red", 61_001, 61_001)
    try:
        status, answer = await asyncio.to_thread(get, path, "/v1/secret/data/text")
        assert status == 403
        assert list(answer) == ["errors"]
    finally:
        await server.close_all()


@pytest.mark.parametrize(
    "sent",
    [
        b"GET /v1/secret/data/text\r\n\r\n",
        b"GET /a name with spaces HTTP/1.1\r\nhost: x\r\n\r\n",
        b"GET / HTTP/1.1\r\nno header\r\n\r\n",
        b"GET /" + b"x" * 100_000 + b" HTTP/1.1\r\nhost: x\r\n\r\n",
        b"GET / HTTP/1.1",
    ],
)
async def test_malformed_http_is_answered_in_http(tmp_path, sent):
    server = WorkloadServer(tmp_path / "run", HELD, kv.handle_request)
    path = await server.open("red", "red", os.geteuid(), os.getegid())
    reader, writer = await asyncio.open_unix_connection(str(path))
    try:
        writer.write(sent)
        writer.write_eof()
        assert (await reader.readline()).startswith(b"HTTP/1.1 400 ")
    finally:
        writer.close()
        await server.close_all()
