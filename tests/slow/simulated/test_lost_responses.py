"""A lost response costs nobody their access: not in a renewal, and not with a new token.

Nor does a failed request after a backup cost the backup.
"""

import contextlib
import errno
import re
import time
from unittest import mock

import pytest

from strongroom.cluster.backup import due
from strongroom.cluster.client import enrolment
from strongroom.cluster.client.context_files import ContextFiles
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import operators
from strongroom.cluster.protocol.https_client import _Exchange
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster
from tests.harness.simulation.user import ShellUser

STEP_S = 70
"""Longer than a step of a CA rotation lasts once everybody has renewed."""


@pytest.fixture
def cluster():
    with simulated_cluster() as running:
        yield running


@pytest.fixture
def admin(cluster):
    return ShellUser(open_admin_shell(cluster, InProcessCommandLine))


@contextlib.contextmanager
def losing_responses(pattern, times=1_000):
    """Lose the responses to the first requests whose method and path match `pattern`."""
    send, lost = _Exchange.send, []

    def send_and_lose(exchange, method, path, headers, body):
        send(exchange, method, path, headers, body)
        if len(lost) < times and re.match(pattern, f"{method} {path}"):
            lost.append(path)
            exchange.read_head()
            raise errors.OutcomeUnknown

    with mock.patch.object(_Exchange, "send", send_and_lose):
        yield
    assert lost


def enrol(admin, cluster, name, token):
    admin.run_ok(f"operator enrol --manager {cluster.managers[0].join} --context {name}", token)


def begin_rotation(admin, cluster):
    enrol(admin, cluster, "ben", admin.run_ok("operator add ben --role admin").encode())
    admin.run_ok("ca rotate control --detach")


def find_step(admin):
    """Return the rotation's step and whom it waits for, after the admin has renewed in it."""
    admin.run_ok("secret ls")
    found = re.search(r"^control .* (\d) of 3 +(.*?)  ", admin.run_ok("ca ls"), re.MULTILINE)
    return found and (int(found[1]), found[2])


FAULTS = {
    "never-arrives": lambda: losing_responses(r"POST /v1/renew\?"),
    "interrupted": lambda: mock.patch.object(ContextFiles, "save", side_effect=KeyboardInterrupt),
    "full-disk": lambda: mock.patch.object(
        ContextFiles, "save", side_effect=OSError(errno.ENOSPC, "No space left on device")
    ),
    "unconfirmed": lambda: mock.patch.object(
        operators, "confirm_renewal", side_effect=KeyboardInterrupt
    ),
}


@pytest.mark.threat("T-223")
@pytest.mark.parametrize("fault", FAULTS)
def test_operator_whose_renewal_fails_in_every_step_can_work_and_renew(cluster, admin, fault):
    begin_rotation(admin, cluster)
    for step in (1, 2, 3):
        for _ in range(2):
            with FAULTS[fault]():
                admin.shell.run("secret", "ls", "--context", "ben")
        find_step(admin)
        time.sleep(STEP_S)
        assert find_step(admin) == (step, "operator ben")
        admin.run_ok("secret ls --context ben")
        time.sleep(STEP_S)
    assert find_step(admin) is None
    admin.run_ok("secret create db --generate --context ben")


@pytest.fixture
def unconfirming_client(cluster, monkeypatch):
    """Once the cluster runs, make the client renew with the API's default: no confirmation."""
    renew = operators.renew_own_certificate
    monkeypatch.setattr(
        enrolment.operators, "renew_own_certificate", lambda body, **_: renew(body=body)
    )


@pytest.mark.control("T-223", without="cluster/control/operations/operators.py::Operators.confirm")
@pytest.mark.usefixtures("unconfirming_client")
def test_lost_renewals_would_lock_an_operator_out_without_the_confirmation(cluster, admin):
    begin_rotation(admin, cluster)
    for _ in (1, 2, 3):
        with contextlib.suppress(AssertionError), losing_responses(r"POST /v1/renew"):
            admin.shell.run("secret", "ls", "--context", "ben")  # once refused, it loses nothing
        find_step(admin)
        time.sleep(STEP_S)
    assert find_step(admin)[0] > 1
    assert admin.shell.run("secret", "ls", "--context", "ben").code != 0


@pytest.mark.usefixtures("unconfirming_client")
def test_unconfirming_client_counts_without_a_confirmation(cluster, admin):
    begin_rotation(admin, cluster)
    find_step(admin)
    admin.run_ok("secret ls --context ben")
    time.sleep(STEP_S)
    assert find_step(admin)[0] == 2
    assert "operator.confirm" not in admin.run_ok("audit tail -n 100")


@pytest.mark.threat("T-223")
def test_confirmation_of_another_step_does_not_count(cluster):
    cluster.ok("POST", "/v1/authorities/control/rotate", {})
    for step in ("", "sign 0123456789abcdef"):
        assert cluster.call("POST", "/v1/renew/confirm", {"step": step}).body == {"counted": False}


def list_usable_tokens(cluster):
    view = cluster.members.managers["m1"].serving().store.view
    return [stored.record.id for stored in view.join_tokens.values() if stored.record.uses_left]


TOKENS = {
    "token create --role worker": "POST /v1/tokens",
    "operator add ben --role admin": "POST /v1/operators",
    "node trust n1": "POST /v1/nodes/n1/trust",
}


def check_only_valid_token(cluster, printed):
    (usable,) = list_usable_tokens(cluster)
    assert usable in printed.split("-")


@pytest.mark.parametrize("command", TOKENS)
def test_lost_token_is_revoked_and_replaced(cluster, admin, command):
    cluster.add_agent()
    with losing_responses(TOKENS[command], times=1):
        printed = admin.run_ok(command)
    check_only_valid_token(cluster, printed)


@pytest.mark.parametrize("command", TOKENS)
def test_advice_gives_a_token_if_the_replacement_is_lost_too(cluster, admin, command):
    cluster.add_agent()
    send, seen = _Exchange.send, set()

    def lose_each_first_response(exchange, method, path, headers, body):
        send(exchange, method, path, headers, body)
        request_id = dict(headers).get("strongroom-request-id")
        if method == "POST" and request_id not in seen:
            seen.add(request_id)
            exchange.read_head()
            raise errors.OutcomeUnknown

    with mock.patch.object(_Exchange, "send", lose_each_first_response):
        admin.run_failing(5, f"{command} --output token")
    assert not (admin.home / "token").exists()
    advice = admin.message
    printed = admin.follow_advice("") if "`strongroom" in advice else ""
    if "run this command again" in advice:
        printed = admin.run_ok(command)
    check_only_valid_token(cluster, printed)


def test_backup_is_complete_although_it_could_not_be_recorded(cluster, admin, monkeypatch):
    async def fail(*_arguments):
        raise errors.StorageFull

    cluster.create_secret("db", b"one")
    monkeypatch.setattr(due, "record_backup", fail)
    admin.run_ok("backup create saved.backup")
    assert "may still ask for one" in admin.message
    admin.run_ok("backup verify saved.backup --unlock-key-file -", cluster.unlock_key.encode())
    assert "in no recorded backup" in admin.run_ok("status")
