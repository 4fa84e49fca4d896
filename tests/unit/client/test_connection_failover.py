"""The client learns the managers' addresses, and skips managers that hang or lack a majority."""

import socket
import threading

import pytest

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.pki.tls import server_context
from strongroom.cluster.protocol import fallback_addresses, https_client
from strongroom.cluster.protocol.api.secrets import list_secrets
from strongroom.cluster.protocol.identity import Kind
from tests.unit.cli.canned import tls_manager
from tests.unit.cli.fixtures import build_client_context, build_enrolment_reply

LIST, EMPTY = "GET /v1/secrets", (200, {"secrets": []})
NO_QUORUM = (503, {"code": "no_quorum", "message": "no majority"})
CREATED = (201, {"id": "x", "name": "db", "version": 1})
OLD, NEW = (f"100.{'a' * 26}.{number}" for number in (7, 9))


@pytest.fixture
def two_managers(files, authority, manager, second_manager):
    """Configure the client with the addresses of two fake managers. The first refuses list requests
    because it has no quorum, and the second serves them.
    """
    files.save(build_client_context(authority, (manager.endpoint, second_manager.endpoint)))
    manager.on(LIST, NO_QUORUM)
    second_manager.on(LIST, EMPTY)


@pytest.fixture
def hung_socket(monkeypatch):
    """A socket that imitates a hung manager: it accepts connections and never responds. The
    client's connect timeout is raised to 30 seconds, so that a test notices if the client waits for
    it.
    """
    monkeypatch.setattr(https_client, "HEAD_START_S", 0.05)
    monkeypatch.setattr(https_client, "CONNECT_TIMEOUT_S", 30)
    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.settimeout(30)
        yield listening


def format_address(listening):
    return f"127.0.0.1:{listening.getsockname()[1]}"


def test_client_learns_manager_addresses_from_an_error_response(
    run, context, files, manager, second_manager
):
    manager.managers = f"{manager.endpoint},not an address,{second_manager.endpoint}"
    manager.on(LIST, NO_QUORUM)
    second_manager.on(LIST, EMPTY)
    assert run("secret", "ls").code == 0
    assert files.seen("lab").endpoints == (manager.endpoint, second_manager.endpoint)


def test_manager_that_last_responded_is_tried_first(run, two_managers, manager, second_manager):
    assert [run("secret", "ls").code for _ in range(3)] == [0, 0, 0]
    assert len(manager.requests) == 1
    assert len(second_manager.requests) == 3


def test_client_tries_the_user_configured_manager_address_first(run, two_managers, files, manager):
    run("context", "use", "lab", "--manager", manager.endpoint)
    for count in (1, 2):
        connection = Connection(files, files.load("lab"), Clock(), Entropy())
        connection.send(list_secrets())
        connection.send(list_secrets())
        assert len(manager.requests) == count


def test_client_prefers_a_manager_address_that_worked_to_the_advertised_address(
    run, context, files, manager, hung_socket
):
    manager.managers = format_address(hung_socket)
    manager.on(LIST, EMPTY)
    assert run("secret", "ls").code == 0
    assert files.seen("lab").addresses(context) == (manager.endpoint, format_address(hung_socket))


def test_long_running_command_does_not_overwrite_a_context_updated_by_another_process(
    context, files, manager
):
    connection = Connection(files, context, Clock(), Entropy())
    newer = files.seen("lab")._replace(revision=NEW, endpoints=("m4:1",), given=("forward:1",))
    files.remember("lab", newer)
    manager.revision, manager.managers = OLD, manager.endpoint
    manager.on(LIST, EMPTY)
    connection.send(list_secrets())
    assert files.seen("lab") == newer._replace(last_good=manager.endpoint)


def test_command_succeeds_if_the_context_directory_is_not_writable(run, files, authority, manager):
    files.save(build_client_context(authority, (manager.endpoint,), renew_in_s=-1))
    for name in ("seen", "pending"):  # modes would not stop root
        (files.directory.parent / name).touch()
    manager.revision = NEW
    manager.on("POST /v1/secrets", CREATED)
    done = run("secret", "create", "db", stdin=b"v")
    assert done.code == 0
    assert "was not renewed" in done.err
    assert manager.get_only_request().body == b"v"


def test_client_skips_a_manager_that_hangs(run, files, authority, manager, hung_socket):
    files.save(build_client_context(authority, (format_address(hung_socket), manager.endpoint)))
    manager.on("POST /v1/secrets", CREATED)
    assert run("secret", "create", "db", stdin=b"v").code == 0
    assert manager.get_only_request().body == b"v"
    assert files.seen("lab").last_good == manager.endpoint


def test_client_still_connects_to_a_slow_manager_if_the_fallback_manager_hangs(
    run, files, authority, hung_socket
):
    served = authority.issue(Kind.MANAGER, "m1")
    tls, next_tried = server_context(served.chain_pem, served.key_pem, None), []
    tls.sni_callback = lambda *_: next_tried.append(hung_socket.accept()[0])
    with tls_manager(tls) as slow:
        slow.on(LIST, EMPTY)
        files.save(build_client_context(authority, (slow.endpoint, format_address(hung_socket))))
        assert run("secret", "ls").code == 0
    (abandoned,) = next_tried
    abandoned.close()


def test_client_waits_for_a_slow_response_without_resending(
    run, files, authority, manager, hung_socket
):
    files.save(build_client_context(authority, (manager.endpoint, format_address(hung_socket))))
    manager.on("POST /v1/secrets", lambda _: threading.Event().wait(0.2) or CREATED)
    assert run("secret", "create", "db", stdin=b"v").code == 0
    assert len(manager.requests) == 1


@pytest.mark.parametrize(("has_leader", "shown"), [(True, "second"), (False, "first")])
def test_status_prefers_a_manager_that_has_a_majority(
    run, two_managers, manager, second_manager, has_leader, shown
):
    for canned, name, leader in ((manager, "first", False), (second_manager, "second", has_leader)):
        canned.on("GET /v1/status", (200, {"manager": name, "managers": [{"leader": leader}]}))
    assert shown in run("status", "--format", "json").out


def test_removed_operator_gets_a_status_error_even_if_one_manager_missed_the_removal(
    run, two_managers, manager, second_manager
):
    """A manager that is cut off from the others does not know that an operator was removed, and
    still serves them. If another manager rejects the operator, `status` must report that rejection
    instead of the isolated manager's stale response.
    """
    manager.on("GET /v1/status", (200, {"manager": "first", "managers": [{"leader": False}]}))
    second_manager.on("GET /v1/status", (401, {"code": "unauthenticated", "message": "removed"}))
    done = run("status", "--format", "json")
    assert done.code == 3
    assert "first" not in done.out
    assert "removed" in done.out + done.err


def test_event_stream_fails_over_to_a_manager_with_a_majority(
    run, two_managers, manager, second_manager
):
    manager.on("GET /v1/events", NO_QUORUM)
    second_manager.on("GET /v1/events", (200, f'{{"revision": "{NEW}"}}\n'.encode()))
    assert run("events", "--since", OLD).code == 0


@pytest.mark.parametrize(("response", "is_renewed"), [(NO_QUORUM, True), ((0, None), False)])
def test_certificate_renewal_tries_the_next_manager_on_an_error_but_not_on_no_response(
    run, two_managers, files, authority, manager, second_manager, response, is_renewed
):
    before = files.load("lab")._replace(renew_at=0)
    files.save(before)
    manager.on("POST /v1/renew", response)
    second_manager.on(
        "POST /v1/renew",
        lambda request: (
            200,
            build_enrolment_reply(authority, request.json["csr"], second_manager.endpoint),
        ),
    )
    assert run("secret", "ls").code == 0
    assert (files.load("lab").chain_pem != before.chain_pem) is is_renewed


def test_operation_unknown_to_an_older_manager_advises_an_upgrade(run, context, manager):
    lacking = (404, {"code": "not_found", "message": "there is no such path; see /openapi.json"})
    manager.on("POST /v1/secrets/db/confinement/preview", lacking)
    done = run("secret", "update", "db", "--confine", "node.name==n1")
    assert done.code == 1
    assert "runs an earlier release, which lacks this operation; upgrade every manager" in done.err


def test_client_on_a_manager_host_uses_loopback_if_the_saved_address_is_unreachable(
    run, files, authority, manager, tmp_path, monkeypatch
):
    settings = tmp_path / "manager.toml"
    monkeypatch.setattr(fallback_addresses, "MANAGER_PATHS", (str(settings),))
    manager.managers = outdated = manager.endpoint.replace("127.0.0.1", "127.0.0.9")
    files.save(build_client_context(authority, (outdated,)))
    manager.on(LIST, EMPTY)
    assert "`strongroom context use lab --manager HOST`" in run("secret", "ls").err
    settings.touch()
    assert run("secret", "ls").code == 0
    connection = Connection(files, files.load("lab"), Clock(), Entropy())
    assert connection.endpoints == (manager.endpoint, outdated)
    assert connection.named_endpoint == outdated
