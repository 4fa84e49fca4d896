"""Renewal of an operator's certificate while the manager's or the client's clock is wrong."""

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
from tests.unit.cli.fixtures import build_client_context, build_enrolment_reply


def build_clock_ahead(hours):
    return ManualClock(Clock().now() + timedelta(hours=hours))


def serve_renewals(manager, authority, hours_ahead=0):
    issuer = copy.copy(authority)
    issuer.clock = build_clock_ahead(hours_ahead)
    manager.on(
        "POST /v1/renew",
        lambda request: (200, build_enrolment_reply(issuer, request.json["csr"], manager.endpoint)),
    )
    manager.on("GET /v1/secrets", (200, {"secrets": []}))


def save_context_due_for_renewal(files, authority, *managers):
    endpoints = tuple(manager.endpoint for manager in managers)
    files.save(context := build_client_context(authority, endpoints, renew_in_s=-86_400))
    return context


@pytest.mark.parametrize("hours", [2, 14 * 24, -40 * 24])
def test_client_certificate_renewal_skips_a_manager_with_a_wrong_clock(
    files, authority, manager, second_manager, hours
):
    before = save_context_due_for_renewal(files, authority, manager, second_manager)
    serve_renewals(manager, authority, hours)
    serve_renewals(second_manager, authority)
    Connection(files, before, Clock(), Entropy())
    after = files.load("lab")
    assert after.chain_pem != before.chain_pem
    assert read_beginning_s(after) < Clock().now_s() < after.not_after


def test_renewal_rejects_a_certificate_that_is_already_expired(run, files, authority, manager):
    before = save_context_due_for_renewal(files, authority, manager)
    serve_renewals(manager, authority, -40 * 24)
    done = run("secret", "ls")
    assert done.code == 0
    assert files.load("lab") == before
    assert "this machine's time is" in done.err


@pytest.mark.parametrize("is_streamed", [False, True])
def test_operator_can_connect_after_the_only_managers_clock_is_corrected(
    files, authority, manager, is_streamed
):
    serve_renewals(manager, authority, 2)
    Connection(files, save_context_due_for_renewal(files, authority, manager), Clock(), Entropy())
    serve_renewals(manager, authority)
    connection = Connection(files, files.load("lab"), Clock(), Entropy())
    if is_streamed:
        assert list(connection.lines("/v1/secrets"))
    else:
        assert connection.send(list_secrets())["secrets"] == []
    assert files.load("lab").renew_at > Clock().now_s()
    assert files.load_previous("lab") is None


def test_cli_exits_3_if_its_renewed_certificate_is_not_yet_valid(run, files, authority, manager):
    save_context_due_for_renewal(files, authority, manager)
    serve_renewals(manager, authority, 2)
    assert run("secret", "ls").code == 3
    serve_renewals(manager, authority)
    assert run("secret", "ls").code == 0


def test_client_with_a_slow_clock_renews_its_certificate_only_once(files, home, authority, manager):
    before = save_context_due_for_renewal(files, authority, manager)
    serve_renewals(manager, authority)
    for _ in range(2):
        Connection(files, files.load("lab"), build_clock_ahead(-2), Entropy()).send(list_secrets())
    assert files.load("lab").chain_pem != before.chain_pem
    assert [request.path for request in manager.requests].count("/v1/renew?confirms=true") == 1
    files.remove("lab")
    assert not any(b"KEY" in path.read_bytes() for path in home.rglob("*") if path.is_file())


@pytest.mark.parametrize("hours", [-48, 48])
def test_clock_skew_error_shows_the_dates_of_the_managers_certificate(run, files, authority, hours):
    shown = authority.issue(Kind.MANAGER, "m1", clock=build_clock_ahead(hours))
    context = server_context(shown.chain_pem, shown.key_pem, authority.control_der)
    with tls_manager(context) as manager:
        files.save(build_client_context(authority, (manager.endpoint,)))
        errors = run("secret", "ls").err
    assert f"{shown.certificate.not_valid_after_utc:%FT%TZ}, and this machine's time is" in errors
    assert "unlock" not in errors
    assert "new address" not in errors
    assert manager.requests == []
