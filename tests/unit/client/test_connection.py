"""Failover, resending under one id, revisions, impostors, and renewal on use."""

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
from tests.harness.components.authority import ClusterAuthority
from tests.harness.fakes.screen import on_screen
from tests.unit.cli.canned import Asked, Canned, tls_manager
from tests.unit.cli.fixtures import Run, context_for, reply_to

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


def test_a_dead_manager_is_passed_over(
    run: Run, files: ContextFiles, authority: ClusterAuthority, manager: Canned, dead_endpoint: str
) -> None:
    files.save(context_for(authority, (dead_endpoint, manager.endpoint)))
    manager.on("GET /v1/secrets", NO_SECRETS)
    assert run("secret", "ls").code == 0


def test_a_locked_manager_is_passed_over(
    run: Run,
    files: ContextFiles,
    authority: ClusterAuthority,
    manager: Canned,
    second_manager: Canned,
) -> None:
    files.save(context_for(authority, (manager.endpoint, second_manager.endpoint)))
    manager.on("POST /v1/secrets", LOCKED)
    second_manager.on("POST /v1/secrets", CREATED)
    assert run("secret", "create", "db", stdin=b"v").code == 0
    assert (
        manager.only().headers["strongroom-request-id"]
        == (second_manager.only().headers["strongroom-request-id"])
    )


def test_a_lost_answer_is_asked_for_again_under_the_same_id(
    run: Run,
    files: ContextFiles,
    authority: ClusterAuthority,
    manager: Canned,
    second_manager: Canned,
) -> None:
    files.save(context_for(authority, (manager.endpoint, second_manager.endpoint)))
    manager.on("POST /v1/secrets", (0, None))
    second_manager.on("POST /v1/secrets", CREATED)
    assert run("secret", "create", "db", stdin=b"v").out == "secret db created, version 1\n"
    first, second = manager.only(), second_manager.only()
    assert first.headers["strongroom-request-id"] == second.headers["strongroom-request-id"]
    assert first.body == second.body == b"v"


def test_each_write_has_its_own_id(run: Run, manager: Canned, context: Context) -> None:
    manager.on("POST /v1/secrets", CREATED)
    for _ in range(2):
        run("secret", "create", "db", stdin=b"v")
    first, second = (asked.headers["strongroom-request-id"] for asked in manager.asked)
    assert first != second


def test_nobody_answering_exits_5(
    run: Run, files: ContextFiles, authority: ClusterAuthority, dead_endpoint: str
) -> None:
    files.save(context_for(authority, (dead_endpoint,)))
    done = run("secret", "ls")
    assert done.code == 5
    assert done.out == ""
    assert done.err.startswith(f"strongroom: error: no manager answers ({dead_endpoint}: ")
    assert "); a manager is locked after every start: run `strongroom unlock` as root" in done.err


@pytest.mark.parametrize("has_several", [False, True])
def test_a_managers_machine_gets_only_the_advice_that_can_apply(
    files, authority, dead_endpoint, tmp_path, monkeypatch, has_several
):
    monkeypatch.setattr(fallback_addresses, "MANAGER_PATHS", (str(tmp_path),))
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        others = (f"127.0.0.1:{other.getsockname()[1]}",) if has_several else ()
        files.save(context := context_for(authority, (dead_endpoint, *others)))
        with pytest.raises(Unavailable) as failed:
            Connection(files, context, Clock(), Entropy()).send(read_status())
    message, _ = explanation(failed.value, str(tmp_path / "admin.sock"))
    assert "); a manager is locked after every start: run `sudo strongroom unlock`" in message
    assert ("new address" in message) is has_several


def test_an_argument_that_was_taken_for_the_admin_socket_is_pointed_out(run, tmp_path):
    for name, is_mistake in (("t.backup", True), ("admin.sock", False)):
        done = run("backup", "create", "--admin-socket", str(tmp_path / name))
        assert done.code == 5
        assert f"no manager answers on {tmp_path / name}; " in done.err
        assert ("put other arguments before it" in done.err) is is_mistake


def test_a_missing_unlock_key_names_the_flag(run, tmp_path):
    done = run("unlock", "--admin-socket", str(tmp_path / "admin.sock"))
    assert "contains no unlock key; check the pipe, or give --unlock-key-file FILE" in done.err


def test_a_terminal_shows_the_wait_for_a_manager(
    files: ContextFiles, authority: ClusterAuthority, dead_endpoint: str
) -> None:
    context = context_for(authority, (dead_endpoint,))
    files.save(context)
    with on_screen() as screen, contextlib.redirect_stderr(screen), pytest.raises(Unavailable):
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
def test_a_manager_of_this_machine_tells_why_none_answers(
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


def test_a_serving_manager_of_this_machine_is_not_blamed(
    admin: Canned, capsys: pytest.CaptureFixture[str]
) -> None:
    admin.on("GET /admin/status", (200, {"name": "m1", "state": "serving"}))
    assert explain(TimeoutError(), admin.endpoint) == 5
    assert "m1" not in capsys.readouterr().err


def test_all_locked_exits_5(run: Run, manager: Canned, context: Context) -> None:
    manager.on("GET /v1/secrets", LOCKED)
    done = run("secret", "ls")
    assert done.code == 5
    assert done.err.startswith("strongroom: error: the manager is locked (request ")
    assert len(manager.asked) > 1


def test_the_newest_revision_seen_is_sent_back(
    run: Run, manager: Canned, context: Context, files: ContextFiles
) -> None:
    manager.on("GET /v1/secrets", NO_SECRETS)
    manager.revision = NEW
    run("secret", "ls")
    manager.revision = OLD
    run("secret", "ls")
    run("secret", "ls")
    sent = [asked.headers.get("strongroom-revision") for asked in manager.asked]
    assert sent == [None, NEW, NEW]
    assert files.seen("lab").revision == NEW


def test_a_newer_life_of_the_store_beats_a_higher_number(
    run: Run, manager: Canned, context: Context, files: ContextFiles
) -> None:
    manager.on("GET /v1/secrets", NO_SECRETS)
    for revision in (f"100.{LIFE}.900", f"101.{NEXT_LIFE}.1", "not a revision"):
        manager.revision = revision
        run("secret", "ls")
    assert files.seen("lab").revision == f"101.{NEXT_LIFE}.1"


def test_status_teaches_the_other_managers(
    run: Run, manager: Canned, context: Context, files: ContextFiles
) -> None:
    managers = [
        {"name": "m1", "state": "ready", "leader": True, "api_address": manager.endpoint},
        {"name": "m2", "state": "ready", "leader": False, "api_address": "127.0.0.1:9"},
        {"name": "m3", "state": "joining", "leader": False, "api_address": "127.0.0.1:8"},
    ]
    manager.on("GET /v1/status", (200, {"managers": managers, "findings": []}))
    assert run("status").code == 0
    assert files.seen("lab").endpoints == (manager.endpoint, "127.0.0.1:9")


def test_refused_permission_exits_3(run: Run, manager: Canned, context: Context) -> None:
    manager.on("GET /v1/secrets", (403, {"code": "permission_denied", "message": "not permitted"}))
    done = run("secret", "ls")
    sent = manager.asked[-1].headers["strongroom-request-id"]
    assert done.code == 3
    assert done.err == f"strongroom: error: not permitted (request {sent})\n"


@pytest.mark.threat("T-08")
@pytest.mark.parametrize("kind", [Kind.NODE, Kind.OPERATOR, Kind.SERVICE])
def test_a_node_that_serves_gets_no_value(
    run: Run, files: ContextFiles, authority: ClusterAuthority, kind: Kind
) -> None:
    impostor = authority.issue(kind, "mallory")
    context = server_context(impostor.chain_pem, impostor.key_pem, authority.control_der)
    with tls_manager(context) as canned:
        canned.on("POST /v1/secrets", CREATED)
        files.save(context_for(authority, (canned.endpoint,)))
        done = run("secret", "create", "db", stdin=b"v")
    assert done.code in {3, 5}
    assert canned.asked == []


def test_a_foreign_cluster_gets_no_value(
    run: Run, files: ContextFiles, authority: ClusterAuthority
) -> None:
    foreign = ClusterAuthority()
    served = foreign.issue(Kind.MANAGER, "m1")
    with tls_manager(server_context(served.chain_pem, served.key_pem, None)) as canned:
        canned.on("POST /v1/secrets", CREATED)
        files.save(context_for(authority, (canned.endpoint,)))
        done = run("secret", "create", "db", stdin=b"v")
    assert done.code == 5
    assert canned.asked == []


def test_an_expired_certificate_says_the_way_back(
    run: Run, files: ContextFiles, authority: ClusterAuthority, manager: Canned
) -> None:
    files.save(context_for(authority, (manager.endpoint,), ends_in_s=-1)._replace(role="member"))
    done = run("secret", "ls")
    assert done.code == 3
    assert manager.asked == []
    assert "`strongroom operator enrol --again --context " in done.err


def test_a_due_certificate_is_renewed_on_use(
    run: Run, files: ContextFiles, authority: ClusterAuthority, manager: Canned
) -> None:
    before = context_for(authority, (manager.endpoint,), renew_in_s=-1)
    files.save(before)

    def renewed(asked: Asked) -> tuple[int, object]:
        return 200, reply_to(authority, asked.json["csr"], manager.endpoint)

    manager.on("POST /v1/renew", renewed)
    manager.on("GET /v1/secrets", NO_SECRETS)
    done = run("secret", "ls")
    assert done.code == 0
    after = files.load("lab")
    assert after.chain_pem != before.chain_pem
    assert after.key_pem != before.key_pem
    assert after.renew_at > authority.clock.now_s()
    run("secret", "ls")
    assert [asked.path for asked in manager.asked].count("/v1/renew") == 1
    manager.asks_to_renew = True
    assert run("secret", "ls").code == 0
    assert [asked.path for asked in manager.asked].count("/v1/renew") == 2
    assert files.load("lab").chain_pem != after.chain_pem


def test_a_streamed_response_renews_the_certificate(files, authority, manager, context):
    def renewed(asked):
        return 200, reply_to(authority, asked.json["csr"], manager.endpoint)

    manager.on("POST /v1/renew", renewed)
    manager.on("GET /v1/backup", (200, b"data"))
    manager.asks_to_renew = True
    assert list(Connection(files, context, Clock(), Entropy()).lines("/v1/backup")) == [b"data"]
    assert files.load("lab").chain_pem != context.chain_pem


def test_a_long_command_takes_the_certificate_that_another_has_renewed(
    run: Run, files: ContextFiles, authority: ClusterAuthority, manager: Canned
) -> None:
    files.save(context_for(authority, (manager.endpoint,)))

    def refused(_asked: Asked) -> tuple[int, object]:
        files.save(context_for(authority, (manager.endpoint,), renew_in_s=1200.0))
        return 401, {"code": "unauthenticated", "message": "not accepted", "retryable": False}

    manager.on("GET /v1/secrets", refused, NO_SECRETS)
    assert run("secret", "ls").code == 0
    manager.on("GET /v1/secrets", (401, {"code": "unauthenticated", "message": "not accepted"}))
    assert run("secret", "ls").code == 3


@pytest.mark.parametrize(
    "answer",
    [
        (503, {"code": "no_quorum", "message": "no majority"}),
        (0, None),
        (200, {"trust_domain": "lab.test"}),
    ],
)
def test_a_renewal_that_fails_is_a_warning_and_asked_once(
    run: Run,
    files: ContextFiles,
    authority: ClusterAuthority,
    manager: Canned,
    answer: tuple[int, object],
) -> None:
    before = context_for(authority, (manager.endpoint,), renew_in_s=-1)
    files.save(before)
    manager.on("POST /v1/renew", answer)
    manager.on("GET /v1/secrets", NO_SECRETS)
    done = run("secret", "ls")
    assert done.code == 0
    assert "was not renewed" in done.err
    assert [asked.path for asked in manager.asked] == ["/v1/renew", "/v1/secrets?limit=1000"]
    assert files.load("lab").chain_pem == before.chain_pem


def test_a_certificate_for_another_key_is_not_kept(
    run: Run, files: ContextFiles, authority: ClusterAuthority, manager: Canned
) -> None:
    from base64 import b64encode

    from strongroom.cluster.pki.csr import make_csr, new_key

    files.save(context_for(authority, (manager.endpoint,), renew_in_s=-1))
    other = b64encode(make_csr(new_key())).decode()
    manager.on("POST /v1/renew", (200, reply_to(authority, other, manager.endpoint)))
    manager.on("GET /v1/secrets", NO_SECRETS)
    done = run("secret", "ls")
    assert "not for the requested key" in done.err
    assert stat.S_IMODE(next(files._directory.glob("pending/*.pem")).stat().st_mode) == 0o600


def test_an_answer_that_is_no_json_is_one_line(run: Run, manager: Canned, context: Context) -> None:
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
def test_a_forged_server_of_ours_gets_no_value(
    run: Run, files: ContextFiles, authority: ClusterAuthority
) -> None:
    """Even with serverAuth, which no node has, a node's name does not pass for a manager's."""
    forged = authority.forge([f"spiffe://{authority.trust_domain}/node/n1"])
    with tls_manager(server_context(forged.chain_pem, forged.key_pem, None)) as canned:
        canned.on("POST /v1/secrets", CREATED)
        files.save(context_for(authority, (canned.endpoint,)))
        done = run("secret", "create", "db", stdin=b"v")
    assert done.code == 3
    assert canned.asked == []
    assert "not a manager" in done.err


class HastyClock(Clock):
    """Ten seconds pass between any two looks."""

    def __init__(self) -> None:
        self._count_s = 0.0

    def monotonic_s(self) -> float:
        self._count_s += 10.0
        return self._count_s


def test_an_outcome_that_stays_unknown_is_said_to_be(
    files: ContextFiles, manager: Canned, context: Context
) -> None:
    """A refusal to answer after a lost answer does not make the write undone."""
    manager.on("POST /v1/secrets", (0, None), LOCKED)
    connection = Connection(files, context, HastyClock(), Entropy())
    with pytest.raises(OutcomeUnknown, match="check the object before"):
        connection.send(create_secret(body=SecretBytes(b"v"), name="db"))
    assert len(manager.asked) > 1
    assert len({asked.headers["strongroom-request-id"] for asked in manager.asked}) == 1


def test_a_refusal_after_a_lost_response_is_not_called_final(run, manager, context):
    """The first attempt may wait at a slow manager, and succeed later."""
    refused = (409, {"code": "already_exists", "message": "it exists", "retryable": False})
    manager.on("POST /v1/secrets", (0, None), refused)
    results = [run("secret", "create", "db", stdin=b"v") for _ in range(2)]
    assert [(done.code, "may still" in done.err) for done in results] == [(1, True), (1, False)]


def test_verbose_tells_the_id_of_every_request(run: Run, manager: Canned, context: Context) -> None:
    """The id of a write is the one that its resends carry, too."""
    manager.on("GET /v1/secrets", (200, {"secrets": []}))
    done = run("secret", "ls", "-v")
    sent = manager.only().headers["strongroom-request-id"]
    assert done.err == f"strongroom: GET /v1/secrets: request {sent}\n"
    assert run("secret", "ls").err == ""
