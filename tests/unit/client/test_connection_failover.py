"""A client learns the managers, and passes over those that hang or have no majority."""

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
from tests.unit.cli.fixtures import context_for, reply_to

LIST, EMPTY = "GET /v1/secrets", (200, {"secrets": []})
NO_QUORUM = (503, {"code": "no_quorum", "message": "no majority"})
CREATED = (201, {"id": "x", "name": "db", "version": 1})
OLD, NEW = (f"100.{'a' * 26}.{number}" for number in (7, 9))


@pytest.fixture
def both(files, authority, manager, second_manager):
    """A context of two managers, of which the first has no majority."""
    files.save(context_for(authority, (manager.endpoint, second_manager.endpoint)))
    manager.on(LIST, NO_QUORUM)
    second_manager.on(LIST, EMPTY)


@pytest.fixture
def hung(monkeypatch):
    """A socket that accepts connections and says nothing; no handshake times out."""
    monkeypatch.setattr(https_client, "HEAD_START_S", 0.05)
    monkeypatch.setattr(https_client, "CONNECT_TIMEOUT_S", 30)
    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.settimeout(30)
        yield listening


def address_of(listening):
    return f"127.0.0.1:{listening.getsockname()[1]}"


def test_even_a_refusal_teaches_the_managers(run, context, files, manager, second_manager):
    manager.managers = f"{manager.endpoint},not an address,{second_manager.endpoint}"
    manager.on(LIST, NO_QUORUM)
    second_manager.on(LIST, EMPTY)
    assert run("secret", "ls").code == 0
    assert files.seen("lab").endpoints == (manager.endpoint, second_manager.endpoint)


def test_the_last_good_manager_is_tried_first(run, both, manager, second_manager):
    assert [run("secret", "ls").code for _ in range(3)] == [0, 0, 0]
    assert len(manager.asked) == 1
    assert len(second_manager.asked) == 3


def test_a_given_address_is_tried_first_once_per_connection(run, both, files, manager):
    run("context", "use", "lab", "--manager", manager.endpoint)
    for count in (1, 2):
        connection = Connection(files, files.load("lab"), Clock(), Entropy())
        connection.send(list_secrets())
        connection.send(list_secrets())
        assert len(manager.asked) == count


def test_a_forwarded_address_stays_before_the_advertised_one(run, context, files, manager, hung):
    manager.managers = address_of(hung)
    manager.on(LIST, EMPTY)
    assert run("secret", "ls").code == 0
    assert files.seen("lab").addresses(context) == (manager.endpoint, address_of(hung))


def test_a_long_command_does_not_undo_what_others_stored(context, files, manager):
    connection = Connection(files, context, Clock(), Entropy())
    newer = files.seen("lab")._replace(revision=NEW, endpoints=("m4:1",), given=("forward:1",))
    files.remember("lab", newer)
    manager.revision, manager.managers = OLD, manager.endpoint
    manager.on(LIST, EMPTY)
    connection.send(list_secrets())
    assert files.seen("lab") == newer._replace(last_good=manager.endpoint)


def test_a_directory_that_cannot_be_written_costs_no_command(run, files, authority, manager):
    files.save(context_for(authority, (manager.endpoint,), renew_in_s=-1))
    for name in ("seen", "pending"):  # modes would not stop root
        (files.directory.parent / name).touch()
    manager.revision = NEW
    manager.on("POST /v1/secrets", CREATED)
    done = run("secret", "create", "db", stdin=b"v")
    assert done.code == 0
    assert "was not renewed" in done.err
    assert manager.only().body == b"v"


def test_a_hung_manager_is_passed_over(run, files, authority, manager, hung):
    files.save(context_for(authority, (address_of(hung), manager.endpoint)))
    manager.on("POST /v1/secrets", CREATED)
    assert run("secret", "create", "db", stdin=b"v").code == 0
    assert manager.only().body == b"v"
    assert files.seen("lab").last_good == manager.endpoint


def test_a_slow_handshake_goes_on_while_the_next_is_tried(run, files, authority, hung):
    served = authority.issue(Kind.MANAGER, "m1")
    tls, next_tried = server_context(served.chain_pem, served.key_pem, None), []
    tls.sni_callback = lambda *_: next_tried.append(hung.accept()[0])
    with tls_manager(tls) as slow:
        slow.on(LIST, EMPTY)
        files.save(context_for(authority, (slow.endpoint, address_of(hung))))
        assert run("secret", "ls").code == 0
    (abandoned,) = next_tried
    abandoned.close()


def test_an_accepted_request_is_not_cut_short(run, files, authority, manager, hung):
    files.save(context_for(authority, (manager.endpoint, address_of(hung))))
    manager.on("POST /v1/secrets", lambda _: threading.Event().wait(0.2) or CREATED)
    assert run("secret", "create", "db", stdin=b"v").code == 0
    assert len(manager.asked) == 1


@pytest.mark.parametrize(("has_leader", "shown"), [(True, "second"), (False, "first")])
def test_status_is_that_of_the_majority_if_there_is_one(
    run, both, manager, second_manager, has_leader, shown
):
    for canned, name, leader in ((manager, "first", False), (second_manager, "second", has_leader)):
        canned.on("GET /v1/status", (200, {"manager": name, "managers": [{"leader": leader}]}))
    assert shown in run("status", "--format", "json").out


def test_status_reports_that_the_majority_refuses_the_operator(run, both, manager, second_manager):
    """The manager that is cut off has not heard of the operator's removal."""
    manager.on("GET /v1/status", (200, {"manager": "first", "managers": [{"leader": False}]}))
    second_manager.on("GET /v1/status", (401, {"code": "unauthenticated", "message": "removed"}))
    done = run("status", "--format", "json")
    assert done.code == 3
    assert "first" not in done.out
    assert "removed" in done.out + done.err


def test_a_stream_begins_at_a_manager_with_a_majority(run, both, manager, second_manager):
    manager.on("GET /v1/events", NO_QUORUM)
    second_manager.on("GET /v1/events", (200, f'{{"revision": "{NEW}"}}\n'.encode()))
    assert run("events", "--since", OLD).code == 0


@pytest.mark.parametrize(("response", "is_renewed"), [(NO_QUORUM, True), ((0, None), False)])
def test_a_renewal_is_repeated_only_if_it_was_refused(
    run, both, files, authority, manager, second_manager, response, is_renewed
):
    before = files.load("lab")._replace(renew_at=0)
    files.save(before)
    manager.on("POST /v1/renew", response)
    second_manager.on(
        "POST /v1/renew",
        lambda asked: (200, reply_to(authority, asked.json["csr"], second_manager.endpoint)),
    )
    assert run("secret", "ls").code == 0
    assert (files.load("lab").chain_pem != before.chain_pem) is is_renewed


def test_an_operation_that_an_older_manager_lacks_names_the_upgrade(run, context, manager):
    lacking = (404, {"code": "not_found", "message": "there is no such path; see /openapi.json"})
    manager.on("POST /v1/secrets/db/confinement/preview", lacking)
    done = run("secret", "update", "db", "--confine", "node.name==n1")
    assert done.code == 1
    assert "`strongroom upgrade finish`" in done.err


def test_a_managers_machine_tries_loopback_and_then_first(
    run, files, authority, manager, tmp_path, monkeypatch
):
    settings = tmp_path / "manager.toml"
    monkeypatch.setattr(fallback_addresses, "MANAGER_PATHS", (str(settings),))
    manager.managers = outdated = manager.endpoint.replace("127.0.0.1", "127.0.0.9")
    files.save(context_for(authority, (outdated,)))
    manager.on(LIST, EMPTY)
    assert "`strongroom context use lab --manager HOST`" in run("secret", "ls").err
    settings.touch()
    assert run("secret", "ls").code == 0
    connection = Connection(files, files.load("lab"), Clock(), Entropy())
    assert connection.endpoints == (manager.endpoint, outdated)
    assert connection.named_endpoint == outdated
