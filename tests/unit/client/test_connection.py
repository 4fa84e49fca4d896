"""The client's connection: failover, retries, revisions, impostors and certificate renewal."""

import contextlib
import socket
import ssl
import stat
from collections.abc import Iterator

import pytest

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.client.context_files import Context, ContextFiles
from strongroom.cluster.client.failures import explain, explanation
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.pki.tls import server_context
from strongroom.cluster.protocol import fallback_addresses
from strongroom.cluster.protocol.api.secrets import create_secret
from strongroom.cluster.protocol.api.status import read_status
from strongroom.cluster.protocol.errors import OutcomeUnknown, Unavailable
from strongroom.cluster.protocol.https_client import request
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from tests.harness.components.authority import ClusterAuthority
from tests.harness.fakes.screen import capture_screen
from tests.unit.cli.canned import Canned, ReceivedRequest, tls_manager
from tests.unit.cli.fixtures import Run, build_client_context, build_enrolment_reply

CREATED = (201, {"id": "x", "name": "db", "version": 1})
LOCKED = (503, {"code": "locked", "message": "the manager is locked", "retryable": True})
NO_SECRETS: tuple[int, object] = (200, {"secrets": []})
LIFE, NEXT_LIFE = "a" * 26, "b" * 26
OLD, NEW = f"100.{LIFE}.7", f"100.{LIFE}.9"


@pytest.fixture
def dead_endpoint() -> Iterator[str]:
    """An address that refuses connections for as long as the test runs."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"


def test_client_skips_an_unreachable_manager(
    run: Run, files: ContextFiles, authority: ClusterAuthority, manager: Canned, dead_endpoint: str
) -> None:
    files.save(build_client_context(authority, (dead_endpoint, manager.endpoint)))
    manager.on("GET /v1/secrets", NO_SECRETS)
    assert run("secret", "ls").code == 0


def test_client_skips_a_locked_manager(
    run: Run,
    files: ContextFiles,
    authority: ClusterAuthority,
    manager: Canned,
    second_manager: Canned,
) -> None:
    files.save(build_client_context(authority, (manager.endpoint, second_manager.endpoint)))
    manager.on("POST /v1/secrets", LOCKED)
    second_manager.on("POST /v1/secrets", CREATED)
    assert run("secret", "create", "db", stdin=b"v").code == 0
    assert (
        manager.get_only_request().headers["strongroom-request-id"]
        == (second_manager.get_only_request().headers["strongroom-request-id"])
    )


def test_request_that_got_no_response_is_resent_with_the_same_request_id(
    run: Run,
    files: ContextFiles,
    authority: ClusterAuthority,
    manager: Canned,
    second_manager: Canned,
) -> None:
    files.save(build_client_context(authority, (manager.endpoint, second_manager.endpoint)))
    manager.on("POST /v1/secrets", (0, None))
    second_manager.on("POST /v1/secrets", CREATED)
    assert run("secret", "create", "db", stdin=b"v").out == "secret db created, version 1\n"
    first, second = manager.get_only_request(), second_manager.get_only_request()
    assert first.headers["strongroom-request-id"] == second.headers["strongroom-request-id"]
    assert first.body == second.body == b"v"


def test_running_secret_create_twice_sends_two_different_request_ids(
    run: Run, manager: Canned, context: Context
):
    manager.on("POST /v1/secrets", CREATED)
    for _ in range(2):
        run("secret", "create", "db", stdin=b"v")
    first, second = (received.headers["strongroom-request-id"] for received in manager.requests)
    assert first != second


def test_command_exits_5_if_no_manager_is_reachable(
    run: Run, files: ContextFiles, authority: ClusterAuthority, dead_endpoint: str
) -> None:
    files.save(build_client_context(authority, (dead_endpoint,)))
    done = run("secret", "ls")
    assert done.code == 5
    assert done.out == ""
    assert done.err.startswith(f"strongroom: error: no manager answers ({dead_endpoint}: ")
    assert "); a manager is locked after every start: run `strongroom unlock` as root" in done.err


@pytest.mark.parametrize("has_several", [False, True])
def test_connection_error_on_a_manager_host_suggests_unlocking_the_manager(
    files, authority, dead_endpoint, tmp_path, monkeypatch, has_several
):
    """A manager is locked after every start, which is a likely reason why a client on the same host
    cannot connect. If the client knows several managers, the error also suggests that a manager's
    address may have changed.
    """
    monkeypatch.setattr(fallback_addresses, "MANAGER_PATHS", (str(tmp_path),))
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        others = (f"127.0.0.1:{other.getsockname()[1]}",) if has_several else ()
        files.save(context := build_client_context(authority, (dead_endpoint, *others)))
        with pytest.raises(Unavailable) as failed:
            Connection(files, context, Clock(), Entropy()).send(read_status())
    message, _ = explanation(failed.value, str(tmp_path / "admin.sock"))
    assert "); a manager is locked after every start: run `sudo strongroom unlock`" in message
    assert ("new address" in message) is has_several


def test_admin_socket_flag_followed_by_a_backup_path_gives_a_hint_about_argument_order(
    run, tmp_path
):
    for name, is_mistake in (("t.backup", True), ("admin.sock", False)):
        done = run("backup", "create", "--admin-socket", str(tmp_path / name))
        assert done.code == 5
        assert f"no manager answers on {tmp_path / name}; " in done.err
        assert ("put other arguments before it" in done.err) is is_mistake


def test_error_for_a_stopped_manager_does_not_contain_the_state_locked(run):
    """Scripts wait for a manager's start with `status --admin-socket 2>&1 | grep locked`."""
    done = run("status", "--admin-socket", "/nonexistent/admin.sock")
    assert done.code == 5
    assert "locked" not in done.err


def test_unlock_with_empty_input_suggests_unlock_key_file_flag(run, tmp_path):
    done = run("unlock", "--admin-socket", str(tmp_path / "admin.sock"))
    assert "contains no unlock key; check the pipe, or give --unlock-key-file FILE" in done.err


def test_terminal_shows_progress_while_waiting_for_a_manager(
    files: ContextFiles, authority: ClusterAuthority, dead_endpoint: str
) -> None:
    context = build_client_context(authority, (dead_endpoint,))
    files.save(context)
    with capture_screen() as screen, contextlib.redirect_stderr(screen), pytest.raises(Unavailable):
        Connection(files, context, Clock(), Entropy()).send(read_status())
    assert screen.getvalue().endswith("waiting for a manager to respond\r\x1b[J")


@pytest.mark.parametrize(
    ("state", "advice"),
    [
        ("locked", "m1 on this machine is locked: run `strongroom unlock --admin-socket"),
        ("empty", "has no cluster yet: run `strongroom init --engine sqlite --admin-socket"),
        ("joining", "m1 on this machine is joining: see `strongroom status --admin-socket"),
    ],
)
def test_connection_error_suggests_a_command_based_on_the_state_of_the_local_manager(
    admin: Canned,
    dead_endpoint: str,
    capsys: pytest.CaptureFixture[str],
    state: str,
    advice: str,
) -> None:
    admin.on("GET /admin/status", (200, {"name": "m1", "state": state}))
    with pytest.raises(Unavailable) as failed:
        request([dead_endpoint], "GET", "/", context=ssl.create_default_context(), timeout_s=5.0)
    for error in (failed.value, TimeoutError()):
        assert explain(error, admin.endpoint) == 5
        assert f"{advice} {admin.endpoint}`" in capsys.readouterr().err


def test_connection_error_does_not_mention_a_healthy_local_manager(
    admin: Canned, capsys: pytest.CaptureFixture[str]
) -> None:
    admin.on("GET /admin/status", (200, {"name": "m1", "state": "serving"}))
    assert explain(TimeoutError(), admin.endpoint) == 5
    assert "m1" not in capsys.readouterr().err


def test_command_retries_and_exits_5_if_all_managers_are_locked(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("GET /v1/secrets", LOCKED)
    done = run("secret", "ls")
    assert done.code == 5
    assert done.err.startswith("strongroom: error: the manager is locked (request ")
    assert len(manager.requests) > 1


def test_client_sends_the_newest_revision_that_it_has_seen(
    run: Run, manager: Canned, context: Context, files: ContextFiles
) -> None:
    manager.on("GET /v1/secrets", NO_SECRETS)
    manager.revision = NEW
    run("secret", "ls")
    manager.revision = OLD
    run("secret", "ls")
    run("secret", "ls")
    sent = [received.headers.get("strongroom-revision") for received in manager.requests]
    assert sent == [None, NEW, NEW]
    assert files.seen("lab").revision == NEW


def test_client_accepts_a_lower_store_revision_number_after_a_backup_restore(
    run: Run, manager: Canned, context: Context, files: ContextFiles
) -> None:
    manager.on("GET /v1/secrets", NO_SECRETS)
    for revision in (f"100.{LIFE}.900", f"101.{NEXT_LIFE}.1", "not a revision"):
        manager.revision = revision
        run("secret", "ls")
    assert files.seen("lab").revision == f"101.{NEXT_LIFE}.1"


def test_client_learns_addresses_of_ready_managers_from_status(
    run: Run, manager: Canned, context: Context, files: ContextFiles
) -> None:
    managers = [
        {"name": "m1", "state": "ready", "leader": True, "api_address": manager.endpoint},
        {"name": "m2", "state": "ready", "leader": False, "api_address": "127.0.0.1:9"},
        {"name": "m3", "state": "joining", "leader": False, "api_address": "127.0.0.1:8"},
    ]
    manager.on(
        "GET /v1/status", (200, {"managers": managers, "findings": [], "format": NEWEST_FORMAT})
    )
    assert run("status", "-q").code == 0
    assert files.seen("lab").endpoints == (manager.endpoint, "127.0.0.1:9")


def test_permission_denied_exits_3_and_prints_the_request_id(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("GET /v1/secrets", (403, {"code": "permission_denied", "message": "not permitted"}))
    done = run("secret", "ls")
    sent = manager.requests[-1].headers["strongroom-request-id"]
    assert done.code == 3
    assert done.err == f"strongroom: error: not permitted (request {sent})\n"


@pytest.mark.threat("T-08")
@pytest.mark.parametrize("kind", [Kind.NODE, Kind.OPERATOR, Kind.SERVICE])
def test_client_sends_no_secret_to_a_server_without_a_manager_certificate(
    run: Run, files: ContextFiles, authority: ClusterAuthority, kind: Kind
) -> None:
    impostor = authority.issue(kind, "mallory")
    context = server_context(impostor.chain_pem, impostor.key_pem, authority.control_der)
    with tls_manager(context) as canned:
        canned.on("POST /v1/secrets", CREATED)
        files.save(build_client_context(authority, (canned.endpoint,)))
        done = run("secret", "create", "db", stdin=b"v")
    assert done.code in {3, 5}
    assert canned.requests == []


def test_client_sends_no_secret_to_a_manager_of_another_cluster(
    run: Run, files: ContextFiles, authority: ClusterAuthority
) -> None:
    foreign = ClusterAuthority()
    served = foreign.issue(Kind.MANAGER, "m1")
    with tls_manager(server_context(served.chain_pem, served.key_pem, None)) as canned:
        canned.on("POST /v1/secrets", CREATED)
        files.save(build_client_context(authority, (canned.endpoint,)))
        done = run("secret", "create", "db", stdin=b"v")
    assert done.code == 5
    assert canned.requests == []


def test_error_for_an_expired_operator_certificate_suggests_enrolling_again(
    run: Run, files: ContextFiles, authority: ClusterAuthority, manager: Canned
) -> None:
    files.save(
        build_client_context(authority, (manager.endpoint,), ends_in_s=-1)._replace(role="member")
    )
    done = run("secret", "ls")
    assert done.code == 3
    assert manager.requests == []
    assert "`strongroom operator enrol --again --context " in done.err


def test_command_renews_certificate_when_due_or_when_the_manager_asks(
    run: Run, files: ContextFiles, authority: ClusterAuthority, manager: Canned
) -> None:
    before = build_client_context(authority, (manager.endpoint,), renew_in_s=-1)
    files.save(before)

    def renew(received: ReceivedRequest) -> tuple[int, object]:
        return 200, build_enrolment_reply(authority, received.json["csr"], manager.endpoint)

    manager.on("POST /v1/renew", renew)
    manager.on("GET /v1/secrets", NO_SECRETS)
    done = run("secret", "ls")
    assert done.code == 0
    after = files.load("lab")
    assert after.chain_pem != before.chain_pem
    assert after.key_pem != before.key_pem
    assert after.renew_at > authority.clock.now_s()
    run("secret", "ls")
    assert [received.path for received in manager.requests].count("/v1/renew?confirms=true") == 1
    manager.asks_to_renew = True
    assert run("secret", "ls").code == 0
    assert [received.path for received in manager.requests].count("/v1/renew?confirms=true") == 2
    assert files.load("lab").chain_pem != after.chain_pem


def test_streamed_response_can_trigger_certificate_renewal(files, authority, manager, context):
    def renew(received):
        return 200, build_enrolment_reply(authority, received.json["csr"], manager.endpoint)

    manager.on("POST /v1/renew", renew)
    manager.on("GET /v1/backup", (200, b"data"))
    manager.asks_to_renew = True
    assert list(Connection(files, context, Clock(), Entropy()).lines("/v1/backup")) == [b"data"]
    assert files.load("lab").chain_pem != context.chain_pem


def test_command_retries_with_certificate_that_another_process_renewed(
    run: Run, files: ContextFiles, authority: ClusterAuthority, manager: Canned
) -> None:
    files.save(build_client_context(authority, (manager.endpoint,)))

    def refused(_request: ReceivedRequest) -> tuple[int, object]:
        files.save(build_client_context(authority, (manager.endpoint,), renew_in_s=1200.0))
        return 401, {"code": "unauthenticated", "message": "not accepted", "retryable": False}

    manager.on("GET /v1/secrets", refused, NO_SECRETS)
    assert run("secret", "ls").code == 0
    manager.on("GET /v1/secrets", (401, {"code": "unauthenticated", "message": "not accepted"}))
    assert run("secret", "ls").code == 3


@pytest.mark.parametrize(
    "response",
    [
        (503, {"code": "no_quorum", "message": "no majority"}),
        (0, None),
        (200, {"trust_domain": "lab.test"}),
    ],
)
def test_failed_certificate_renewal_warns_and_is_not_retried(
    run: Run,
    files: ContextFiles,
    authority: ClusterAuthority,
    manager: Canned,
    response: tuple[int, object],
) -> None:
    before = build_client_context(authority, (manager.endpoint,), renew_in_s=-1)
    files.save(before)
    manager.on("POST /v1/renew", response)
    manager.on("GET /v1/secrets", NO_SECRETS)
    done = run("secret", "ls")
    assert done.code == 0
    assert "was not renewed" in done.err
    assert [received.path for received in manager.requests] == [
        "/v1/renew?confirms=true",
        "/v1/secrets?primary_only=true&brief=true&limit=1000",
    ]
    assert files.load("lab").chain_pem == before.chain_pem


def test_client_rejects_a_renewed_certificate_that_does_not_match_its_private_key(
    run: Run, files: ContextFiles, authority: ClusterAuthority, manager: Canned
) -> None:
    from base64 import b64encode

    from strongroom.cluster.pki.csr import make_csr, new_key

    files.save(build_client_context(authority, (manager.endpoint,), renew_in_s=-1))
    other = b64encode(make_csr(new_key())).decode()
    manager.on("POST /v1/renew", (200, build_enrolment_reply(authority, other, manager.endpoint)))
    manager.on("GET /v1/secrets", NO_SECRETS)
    done = run("secret", "ls")
    assert "not for the requested key" in done.err
    assert stat.S_IMODE(next(files._directory.glob("pending/*.pem")).stat().st_mode) == 0o600


def test_non_json_response_gives_a_one_line_error_without_its_body(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("GET /v1/secrets", (200, b"<html>canary</html>"))
    done = run("secret", "ls")
    assert done.code == 1
    assert "canary" not in done.err
    assert done.err.count("\n") == 1
    manager.on("GET /v1/secrets", (500, b"canary"))
    done = run("secret", "ls")
    assert done.code == 1
    assert "canary" not in done.err
    assert done.err.count("\n") == 1


@pytest.mark.threat("T-08")
def test_client_sends_no_secret_to_a_node_posing_as_a_manager(
    run: Run, files: ContextFiles, authority: ClusterAuthority
) -> None:
    """A certificate from the cluster's CA that is valid for TLS servers is not enough. The client
    must also check that it names a manager, or a node with such a certificate could pose as a
    manager and collect secrets.
    """
    forged = authority.forge([f"spiffe://{authority.trust_domain}/node/n1"])
    with tls_manager(server_context(forged.chain_pem, forged.key_pem, None)) as canned:
        canned.on("POST /v1/secrets", CREATED)
        files.save(build_client_context(authority, (canned.endpoint,)))
        done = run("secret", "create", "db", stdin=b"v")
    assert done.code == 3
    assert canned.requests == []
    assert "not a manager" in done.err


class FastClock(Clock):
    """A clock that advances by ten seconds each time it is read."""

    def __init__(self) -> None:
        self._count_s = 0.0

    def monotonic_s(self) -> float:
        self._count_s += 10.0
        return self._count_s


def test_lost_response_followed_by_an_outage_raises_outcome_unknown(
    files: ContextFiles, manager: Canned, context: Context
) -> None:
    """A write whose response was lost may have been committed. If the manager is unavailable for
    every retry, the client cannot find out, so it must not report that the write failed.
    """
    manager.on("POST /v1/secrets", (0, None), LOCKED)
    connection = Connection(files, context, FastClock(), Entropy())
    with pytest.raises(OutcomeUnknown, match="check the object before"):
        connection.send(create_secret(body=SecretBytes(b"v"), name="db"))
    assert len(manager.requests) > 1
    assert len({received.headers["strongroom-request-id"] for received in manager.requests}) == 1


def test_client_warns_that_the_first_attempt_may_still_succeed_if_a_retry_is_refused(
    run, manager, context
):
    """A write whose response never came may still be queued at a slow manager, and succeed after
    its retry was refused.
    """
    refused = (409, {"code": "already_exists", "message": "it exists", "retryable": False})
    manager.on("POST /v1/secrets", (0, None), refused)
    results = [run("secret", "create", "db", stdin=b"v") for _ in range(2)]
    assert [(done.code, "may still" in done.err) for done in results] == [(1, True), (1, False)]


def test_verbose_flag_prints_the_request_id(run: Run, manager: Canned, context: Context) -> None:
    manager.on("GET /v1/secrets", (200, {"secrets": []}))
    done = run("secret", "ls", "-v")
    sent = manager.get_only_request().headers["strongroom-request-id"]
    assert done.err == f"strongroom: GET /v1/secrets: request {sent}\n"
    assert run("secret", "ls").err == ""
