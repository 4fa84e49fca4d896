"""Tests the Vault-compatible KV API on a service's socket."""

import asyncio
import json
import os

import pytest

from strongroom.agent.features.vault_api import kv
from strongroom.agent.workload.call import call
from strongroom.agent.workload.socket import WorkloadServer
from strongroom.cluster.protocol import vault_requests
from tests.harness.components.node import InMemoryLocalApi
from tests.unit.agent.features.vault_api.client import get

HELD = InMemoryLocalApi(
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


def send_request(target, method="GET", service="red"):
    status, content = kv.handle_request(HELD, service, method, target, ())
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
def test_secret_is_readable_through_kv_v1_and_v2_paths(name, data):
    status, found = send_request(f"/v1/secret/data/{name}")
    assert status == 200
    assert found["data"]["data"] == data
    assert found["data"]["metadata"] == {
        "created_time": "2026-01-02T00:00:00Z",
        "deletion_time": "",
        "destroyed": False,
        "version": 1,
        "custom_metadata": None,
    }
    assert send_request(f"/v1/secret/{name}")[1]["data"] == data


def test_vault_api_serves_only_the_secret_version_that_is_currently_mounted():
    assert send_request("/v1/secret/data/text?version=1")[0] == 200
    assert send_request("/v1/secret/data/text?version=2") == (404, {"errors": []})


def test_secrets_are_listed_by_list_method_and_list_parameter():
    names = sorted(HELD.values["red"])
    assert send_request("/v1/secret/metadata/", "LIST")[1]["data"] == {"keys": names}
    for true in ("true", "True", "1"):
        assert send_request(f"/v1/secret/metadata?list={true}")[1]["data"] == {"keys": names}
    assert send_request("/v1/secret/metadata?list=false")[0] == 404
    assert send_request("/v1/secret", "LIST")[1]["data"] == {"keys": names}
    assert send_request("/v1/secret/", "LIST", "none") == (404, {"errors": []})


@pytest.mark.parametrize(
    ("query", "keys"),
    [
        ("limit=2", ["big", "binary"]),
        ("after=binary&limit=2", ["list", "object"]),
        ("after=m", ["object", "text"]),
        ("after=m&limit=0", ["object", "text"]),
        ("after=m&limit=-1", ["object", "text"]),
        ("after=m&limit=", ["object", "text"]),
        ("after=&limit=1", ["big"]),
    ],
)
def test_list_applies_after_and_limit_as_openbao_does(query, keys):
    assert send_request(f"/v1/secret/metadata?{query}", "LIST")[1]["data"] == {"keys": keys}
    assert send_request(f"/v1/secret?list=true&{query}")[1]["data"] == {"keys": keys}


def test_list_after_the_last_name_gets_404():
    assert send_request("/v1/secret/metadata?after=text", "LIST") == (404, {"errors": []})


@pytest.mark.parametrize(
    "target",
    [
        "metadata?list=true&limit=x",
        "metadata?list=true&limit=1.5",
        "metadata?list=true&limit=" + "9" * 20,
        "metadata?list=true&limit=1&limit=2",
        "metadata?list=true&after=a&after=b",
        "metadata?scan=true",
        "data/text?list=yes",
        "data/text?help=1",
        "data/text?read_snapshot_id=1",
    ],
)
def test_invalid_or_unimplemented_parameter_gets_400(target):
    assert send_request(f"/v1/secret/{target}")[0] == 400


def test_parameters_that_change_nothing_are_accepted():
    assert send_request("/v1/secret/data/text?list=false&scan=false&other=1")[0] == 200
    assert send_request("/v1/sys/health?standbyok=true&sealedcode=299")[0] == 200


@pytest.mark.threat("T-241")
@pytest.mark.control("T-241", without="cluster/protocol/vault_requests.py::refuse_unimplemented")
@pytest.mark.parametrize("body", [None, b"{}"], ids=["httptools", "h11"])
async def test_read_that_asks_for_wrapping_or_a_namespace_gets_no_value(
    tmp_path, monkeypatch, body
):
    server = WorkloadServer(tmp_path / "run", HELD, kv.handle_request)
    path = await server.open("red", "red", os.geteuid(), os.getegid())

    async def read(header, value, target="/v1/secret/data/text"):
        status, response = await asyncio.to_thread(get, path, target, {header: value}, body)
        return status, "hunter2" in str(response)

    try:
        assert await read("X-Vault-Wrap-TTL", "60s") == (400, False)
        assert await read("x-vault-wrap-ttl", "0h5m") == (400, False)
        assert await read("X-Vault-Wrap-TTL", "60", "/v1/auth/approle/login") == (400, False)
        assert await read("X-Vault-Namespace", "other") == (400, False)
        assert await read("X-Vault-Namespace", "root/other") == (400, False)
        for no_wrapping in ("", "0", "0s "):
            assert await read("X-Vault-Wrap-TTL", no_wrapping) == (200, True)
        for root in ("", "/", "root", "root/"):
            assert await read("X-Vault-Namespace", root) == (200, True)

        monkeypatch.setattr(vault_requests, "refuse_unimplemented", lambda *_: None)
        assert await read("X-Vault-Wrap-TTL", "60s") == (200, True)
    finally:
        await server.close_all()


@pytest.mark.parametrize("path", ["data/blues", "data/nowhere", "blues", "metadata/blues", "data/"])
def test_missing_secret_or_secret_of_other_service_gives_404(path):
    assert send_request(f"/v1/secret/{path}") == (404, {"errors": []})


@pytest.mark.parametrize("method", ["PUT", "POST", "PATCH", "DELETE"])
def test_write_requests_get_403(method):
    status, response = send_request("/v1/secret/data/text", method)
    assert status == 403
    assert "strongroom secret" in response["errors"][0]


@pytest.mark.parametrize("target", ["/v1/secret/data/text?version=x", "//[", "/v1/sys/mounts", "*"])
def test_unsupported_or_malformed_paths_are_refused(target):
    assert send_request(target)[0] in {400, 404}


def test_health_seal_status_init_and_leader_endpoints_respond():
    """Vault clients expect these endpoints to exist: OpenBao's `bao status` command calls them, as
    do `read_health_status` and `is_initialized` in the Python client hvac.
    """
    responses = [
        send_request(f"/v1/sys/{name}") for name in ("health", "seal-status", "init", "leader")
    ]
    assert [status for status, _ in responses] == [200] * 4
    assert [found["initialized"] for _, found in responses[:3]] == [True] * 3
    assert responses[3][1]["ha_enabled"] is False


@pytest.mark.parametrize(
    "path", ["approle/login", "userpass/login/ada", "kubernetes/login", "k8s/prod/login"]
)
def test_every_vault_login_request_gets_a_placeholder_token(path):
    status, found = send_request(f"/v1/auth/{path}", "POST")
    assert status == 200
    assert found["auth"]["client_token"] == "none"
    assert found["auth"]["renewable"] is False


@pytest.mark.parametrize("path", ["auth/token/create", "secret/data/auth/x/login"])
def test_post_to_path_that_only_resembles_login_gets_403(path):
    assert send_request(f"/v1/{path}", "POST")[0] == 403


def test_slash_in_path_maps_to_dot_in_secret_name():
    assert send_request("/v1/secret/data/myapp/db", service="nested")[1]["data"]["data"] == {
        "value": "deep"
    }
    assert send_request("/v1/secret/data/myapp/db")[0] == 404


async def test_head_response_has_no_body(tmp_path):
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


async def test_socket_serves_both_http_and_native_protocol(tmp_path):
    server = WorkloadServer(tmp_path / "run", HELD, kv.handle_request)
    path = await server.open("red", "red", os.geteuid(), os.getegid())
    try:
        status, response = await asyncio.to_thread(get, path, "/v1/secret/data/text")
        assert status == 200
        assert response["data"]["data"] == {"value": "hunter2"}
        assert await asyncio.to_thread(call, path, "get", "text") == b"hunter2"
    finally:
        await server.close_all()


@pytest.mark.needs_root
@pytest.mark.threat("T-19")
async def test_http_request_is_refused_unless_the_caller_has_the_uid_of_the_service(tmp_path):
    """Even root is refused, because it does not have the service's uid."""
    server = WorkloadServer(tmp_path / "run", HELD, kv.handle_request)
    path = await server.open("red", "red", 61_001, 61_001)
    try:
        status, response = await asyncio.to_thread(get, path, "/v1/secret/data/text")
        assert status == 403
        assert list(response) == ["errors"]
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
async def test_malformed_http_request_gets_400(tmp_path, sent):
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
