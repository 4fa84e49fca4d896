"""When the HTTPS client sends a request over the previous request's connection, and when not."""

import select
from contextlib import closing

import pytest

from strongroom.cluster.api import listener
from strongroom.cluster.pki import tls
from strongroom.cluster.protocol.errors import Unreachable
from strongroom.cluster.protocol.https_client import IdleConnection, request, stream_lines
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import ClusterAuthority
from tests.harness.components.serving import run_listener


async def tell_client_port(scope, _receive, send):
    headers = [(b"connection", b"close")] if scope["path"] == "/last" else []
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    port = str(scope["client"][1]).encode()
    if scope["path"] == "/long":
        await send({"type": "http.response.body", "body": bytes(200_000), "more_body": True})
    await send({"type": "http.response.body", "body": port})


@pytest.fixture(scope="module")
def authority():
    return ClusterAuthority()


@pytest.fixture(scope="module")
def context(authority):
    return tls.client_context(authority.control_der)


def run_server(authority):
    manager = authority.issue(Kind.MANAGER)
    context = tls.server_context(manager.chain_pem, manager.key_pem, None)
    return run_listener(tell_client_port, context)


@pytest.fixture(scope="module")
def server(authority):
    with run_server(authority) as running:
        yield running


@pytest.fixture
def idle():
    with closing(IdleConnection()) as held:
        yield held


def fetch_port(server, context, idle, path="/"):
    return int(request([server.endpoint], "POST", path, context=context, idle=idle).body)


def test_requests_in_a_row_share_a_connection(server, context, idle):
    assert len({fetch_port(server, context, idle) for _ in range(5)}) == 1


def test_request_with_other_credentials_gets_a_new_connection(authority, server, context, idle):
    renewed = tls.client_context(authority.control_der)
    assert fetch_port(server, context, idle) != fetch_port(server, renewed, idle)


def test_request_for_another_server_gets_a_new_connection(authority, server, context, idle):
    with run_server(authority) as other:
        assert fetch_port(server, context, idle) != fetch_port(other, context, idle)
        idle.close()


def test_connection_is_not_held_after_the_server_has_announced_its_end(server, context, idle):
    fetch_port(server, context, idle, "/last")
    assert idle._socket is None


def test_connection_is_not_held_after_a_partly_read_response(server, context, idle):
    with stream_lines([server.endpoint], "GET", "/long", context=context, idle=idle):
        pass
    assert idle._socket is None


def test_write_to_a_server_that_has_stopped_is_known_not_to_have_arrived(
    authority, context, idle, monkeypatch
):
    monkeypatch.setattr(listener, "CLOSE_TIMEOUT_S", 0.1)  # the idle client does not respond
    with run_server(authority) as stopping:
        fetch_port(stopping, context, idle)
    assert select.select([idle._socket], [], [], 30)[0]
    with pytest.raises(Unreachable):
        fetch_port(stopping, context, idle)
