"""The audit log records denials of rights and the origin of objects, but no credential."""

import json
import time
from collections.abc import Iterator

import pytest

from strongroom.cluster.store import batch
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster

KEY = "SRUNLK-1-" + "-".join(["CANARY2"] * 8)
TOKEN = f"SRTKN-1-{'a' * 52}-{'b' * 26}-canary{'c' * 46}"


@pytest.fixture(scope="module")
def running() -> Iterator[tuple]:
    with simulated_cluster(agents=2) as cluster:
        shell = open_admin_shell(cluster, InProcessCommandLine)
        shell.ok("secret", "create", "prod-db", stdin=b"one")
        yield cluster, shell


def query(shell, *flags: str) -> list[dict]:
    time.sleep(15)  # refusals are written late
    return list(map(json.loads, shell.ok("audit", "query", "--format=json", *flags).splitlines()))


def enrol(cluster, shell, name: str, token: str):
    flags = ("--manager", cluster.managers[0].join, "--context", name)
    return shell.run("operator", "enrol", *flags, stdin=token.encode())


def add_deployer(cluster, shell, name: str) -> str:
    token = shell.ok("operator", "add", name, "--role", "deployer", "--label", "team=red")
    enrol(cluster, shell, name, token)
    shell.ok("context", "use", "default")
    return token.strip()


@pytest.mark.threat("T-228")
@pytest.mark.control("T-228", without="cluster/store/audit_limits.py::redact_entries")
def test_pasted_credential_would_reach_the_audit_log_if_it_were_not_redacted(running, monkeypatch):
    cluster, shell = running
    add_deployer(cluster, shell, "paster")
    for text in (KEY, KEY.lower(), TOKEN):
        assert cluster.call("GET", f"/v1/audit?caller={text}").status == 200
    shell.ok("secret", "create", "labelled", "--label", f"note={KEY}", stdin=b"one")
    shell.run("secret", "rm", KEY[:60], "--context", "paster")
    log = json.dumps(query(shell))
    assert "canary" not in log.lower()
    assert "secret/SRUNLK-1-[redacted]" in log
    assert "note=SRUNLK-1-[redacted]" in log
    shell.ok("audit", "verify")
    monkeypatch.setattr(batch, "redact_entries", lambda entries: entries)
    cluster.call("GET", f"/v1/audit?action={KEY}")
    assert KEY in json.dumps(query(shell))


def test_query_for_a_whole_token_finds_its_history_with_the_refused_use(running) -> None:
    cluster, shell = running
    token = add_deployer(cluster, shell, "leaky")
    enrol(cluster, shell, "thief", token)
    found = query(shell, "--resource", token)
    assert [(entry["action"], entry["allowed"]) for entry in found][:3] == [
        ("operator.add", True),
        ("operator.enrol", True),
        ("operator.enrol", False),
    ]
    assert "holds no tokens or keys" in shell.run("audit", "query", "--caller", token).stderr


def test_attempt_to_attach_a_forbidden_secret_is_not_hidden_by_other_attempts(running) -> None:
    cluster, shell = running
    add_deployer(cluster, shell, "dan")
    create = ("service", "create", "loot", "--label=team=red", "--context=dan", "--detach")
    errors = {
        shell.run(*create, "--secret", name).stderr.replace(name, "NAME").partition("(request")[0]
        for name in ("typo", "typo-2", "prod-db")
    }
    assert len(errors) == 1
    shell.ok(*create)
    shell.run("service", "update", "loot", "--secret-add", "prod-db", "--context=dan")
    found = query(shell, "--refused", "--resource", "secret/prod-db")
    assert [(entry["action"], entry["detail"]) for entry in found] == [
        ("service.create", "may not use: secret/prod-db"),
        ("service.update", "may not use: secret/prod-db"),
    ]
    (missing,) = query(shell, "--refused", "--resource", "secret/typo")
    assert missing["count"] == 2


def test_refused_request_is_in_the_history_of_each_forbidden_secret(running) -> None:
    cluster, shell = running
    add_deployer(cluster, shell, "greedy")
    for name in ("first", "last"):
        shell.ok("secret", "create", name, stdin=b"one")
    flags = ("--secret=made-up", "--secret=first", "--secret=last", "--label=team=red")
    shell.run("service", "create", "hoard", *flags, "--context=greedy")
    for name in ("first", "last"):
        (entry,) = query(shell, "--refused", "--resource", f"secret/{name}")
        assert entry["objects"] == ["secret/first", "secret/last"]


def test_each_removed_token_has_the_attempt_to_use_it_in_its_history(running) -> None:
    cluster, shell = running
    tokens = [shell.ok("operator", "add", f"late{n}", "--role=auditor").strip() for n in range(3)]
    for token in tokens:
        shell.ok("token", "rm", token.split("-")[3])
    for token in tokens:
        enrol(cluster, shell, "late", token)
    for token in tokens:
        (entry,) = query(shell, "--refused", "--resource", token)
        assert entry["action"] == "operator.enrol"


def test_attempt_to_remove_a_secret_that_is_in_use_is_in_its_history(running) -> None:
    _, shell = running
    shell.ok("secret", "create", "needed", stdin=b"one")
    shell.ok("service", "create", "needy", "--secret=needed", "--detach")
    assert shell.run("secret", "rm", "needed").code == 1
    (entry,) = query(shell, "--refused", "--resource", "secret/needed")
    assert (entry["action"], entry["count"]) == ("secret.remove", 1)
    assert "in use" in entry["reason"]
    shell.ok("service", "rm", "needy")


def test_refusal_has_its_reason_and_is_found_by_its_address(running) -> None:
    cluster, shell = running
    add_deployer(cluster, shell, "nosy")
    shell.run("node", "ls", "--context=nosy")
    (entry,) = query(shell, "--refused", "--caller", "127.0.0.1", "--action", "node.list")
    assert (entry["detail"], entry["request_id"]) == ("", "")
    assert entry["reason"] == "a caller of role deployer may not do node.list"
    assert entry["reason"] in shell.run_on_terminal("audit query --refused")[0]


def test_history_of_an_operator_has_their_team_and_their_requests_after_the_removal(running):
    cluster, shell = running
    add_deployer(cluster, shell, "mallory")
    shell.ok("team", "create", "blue")
    shell.ok("team", "update", "blue", "--member", "mallory")
    shell.ok("operator", "rm", "mallory")
    shell.run("secret", "create", "x", "--context=mallory", stdin=b"one")
    found = {entry["action"]: entry for entry in query(shell, "--resource", "operator/mallory")}
    assert "team.update" in found
    refused = found["operator.authenticate"]
    assert (refused["allowed"], refused["count"]) == (False, 1)
    assert refused["detail"] == "POST /v1/secrets"


def test_first_admin_and_unlock_key_come_from_init(running) -> None:
    first, *_ = query(running[1], "--resource", "operator/admin")
    assert first["action"] == "cluster.init"
    assert {"role", "unlock-key"} <= {change["setting"] for change in first["changes"]}


def test_drain_shows_which_services_moved_and_an_evicted_node_that_it_called(running) -> None:
    cluster, shell = running
    shell.ok("node", "drain", "n2")
    shell.ok("service", "create", "web", "--secret", "prod-db")
    shell.ok("node", "update", "n2", "--availability", "active")
    shell.ok("node", "drain", "n1")
    time.sleep(5)
    of_node, _ = shell.run_on_terminal("audit query --resource node/n1")
    of_service, _ = shell.run_on_terminal("audit query --resource service/web")
    assert "service/web removed from node/n1" in of_node
    assert "service/web placed on node/n2" in of_service
    cluster.agents[0].stop()
    shell.ok("node", "evict", "n1")
    cluster.agents[0].start()
    (entry,) = query(shell, "--caller", "node/n1", "--refused")
    assert entry["action"] == "node.authenticate"


def test_history_of_each_secret_has_a_refusal_that_was_merged_with_others(running) -> None:
    cluster, shell = running
    add_deployer(cluster, shell, "vandal")
    for name in ("a", "b", "c"):
        shell.ok("secret", "create", name, stdin=b"one")
    for name in ("none", "a", "b", "c"):
        shell.run("secret", "rm", name, "--context=vandal")
    for name in ("a", "b", "c"):
        (entry,) = query(shell, "--refused", "--resource", f"secret/{name}")
        assert f"secret/{name}" in entry["objects"]
    assert len(query(shell, "--refused", "--caller=vandal")) < 4
    assert "secret/c" in shell.ok("audit", "query", "--refused", "--caller=vandal")
    shell.ok("audit", "verify")
