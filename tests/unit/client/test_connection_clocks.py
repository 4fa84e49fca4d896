"""An operator's certificate while a manager's clock, or this machine's, is wrong."""

import copy
from datetime import timedelta

import pytest

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.client.expiry import read_beginning_s
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.pki.tls import server_context
from strongroom.cluster.protocol.api.secrets import list_secrets
from strongroom.cluster.protocol.identity import Kind
from tests.harness.fakes.clock import ManualClock
from tests.unit.cli.canned import tls_manager
from tests.unit.cli.fixtures import context_for, reply_to


def clock_ahead(hours):
    return ManualClock(Clock().now() + timedelta(hours=hours))


def serve(manager, authority, hours_ahead=0):
    issuer = copy.copy(authority)
    issuer.clock = clock_ahead(hours_ahead)
    manager.on(
        "POST /v1/renew", lambda asked: (200, reply_to(issuer, asked.json["csr"], manager.endpoint))
    )
    manager.on("GET /v1/secrets", (200, {"secrets": []}))


def save_due(files, authority, *managers):
    endpoints = tuple(manager.endpoint for manager in managers)
    files.save(context := context_for(authority, endpoints, renew_in_s=-86_400))
    return context


@pytest.mark.parametrize("hours", [2, 14 * 24, -40 * 24])
def test_the_next_manager_renews_it(files, authority, manager, second_manager, hours):
    before = save_due(files, authority, manager, second_manager)
    serve(manager, authority, hours)
    serve(second_manager, authority)
    Connection(files, before, Clock(), Entropy())
    after = files.load("lab")
    assert after.chain_pem != before.chain_pem
    assert read_beginning_s(after) < Clock().now_s() < after.not_after


def test_an_expired_one_is_never_taken(run, files, authority, manager):
    before = save_due(files, authority, manager)
    serve(manager, authority, -40 * 24)
    done = run("secret", "ls")
    assert done.code == 0
    assert files.load("lab") == before
    assert "this machine's time is" in done.err


@pytest.mark.parametrize("is_streamed", [False, True])
def test_correcting_the_only_managers_clock_locks_nobody_out(
    files, authority, manager, is_streamed
):
    serve(manager, authority, 2)
    Connection(files, save_due(files, authority, manager), Clock(), Entropy())
    serve(manager, authority)
    connection = Connection(files, files.load("lab"), Clock(), Entropy())
    if is_streamed:
        assert list(connection.lines("/v1/secrets"))
    else:
        assert connection.send(list_secrets())["secrets"] == []
    assert files.load("lab").renew_at > Clock().now_s()
    assert files.load_previous("lab") is None


def test_a_manager_that_refuses_its_own_certificates_ends_the_command(
    run, files, authority, manager
):
    save_due(files, authority, manager)
    serve(manager, authority, 2)
    assert run("secret", "ls").code == 3
    serve(manager, authority)
    assert run("secret", "ls").code == 0


def test_a_client_that_is_behind_renews_once_and_leaves_no_key(files, home, authority, manager):
    before = save_due(files, authority, manager)
    serve(manager, authority)
    for _ in range(2):
        Connection(files, files.load("lab"), clock_ahead(-2), Entropy()).send(list_secrets())
    assert files.load("lab").chain_pem != before.chain_pem
    assert [asked.path for asked in manager.asked].count("/v1/renew") == 1
    files.remove("lab")
    assert not any(b"KEY" in path.read_bytes() for path in home.rglob("*") if path.is_file())


@pytest.mark.parametrize("hours", [-48, 48])
def test_an_error_gives_the_dates_of_the_managers_certificate(run, files, authority, hours):
    shown = authority.issue(Kind.MANAGER, "m1", clock=clock_ahead(hours))
    context = server_context(shown.chain_pem, shown.key_pem, authority.control_der)
    with tls_manager(context) as manager:
        files.save(context_for(authority, (manager.endpoint,)))
        said = run("secret", "ls").err
    assert f"{shown.certificate.not_valid_after_utc:%FT%TZ}, and this machine's time is" in said
    assert "unlock" not in said
    assert "new address" not in said
    assert manager.asked == []
