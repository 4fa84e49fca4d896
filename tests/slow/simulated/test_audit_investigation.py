"""Plays an incident, and investigates it with the commands of docs/how-to/audit.md."""

import base64
import json
import re
import time
from collections.abc import Iterator

import pytest

from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import Credential
from tests.harness.documentation.how_to_pages import PAGES, read_page_commands
from tests.harness.documentation.pages import read_section
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster

SECTION = "audit#investigate-a-node"
ID = re.compile(r"\b[a-z2-7]{26}\b")
VARYING = re.compile(rf"{ID.pattern}|\d{{4}}-\d\d-\d\d[ T]\d\d:\d\d:\d\d|\d+\.\d+\.\d+\.\d+")


def add_admin(cluster, shell, name: str, by: str) -> Credential:
    token = shell.ok("operator", "add", name, "--role", "admin", "--context", by)
    join = cluster.managers[0].join
    shell.ok("operator", "enrol", "--manager", join, "--context", name, stdin=token.encode())
    context = json.loads((shell.home / f"strongroom/contexts/{name}.json").read_text())
    control = tuple(base64.b64decode(der) for der in context["control"])
    return Credential(context["chain"].encode(), context["key"].encode(), control)


@pytest.fixture(scope="module")
def incident() -> Iterator[tuple]:
    """Alice makes `temp` an admin, whose token admits the node `n9`. That node gets a secret."""
    with simulated_cluster(agents=1) as cluster:
        shell = open_admin_shell(cluster, InProcessCommandLine)
        shell.ok("secret", "create", "db", stdin=b"one")
        shell.ok("service", "create", "web", "--secret", "db", "--global")
        add_admin(cluster, shell, "alice", by="default")
        cluster.operator = add_admin(cluster, shell, "temp", by="alice")
        cluster.add_agent(name="n9")
        shell.ok("context", "use", "default")
        time.sleep(5)
        yield cluster, shell


def show(shell, command: str) -> str:
    output, errors = shell.run_on_terminal(command.removeprefix("strongroom "))
    assert errors == ""
    return output.partition("\n")[2]  # without the legend


def test_manual_leads_from_a_node_to_its_token_its_creator_and_who_made_them_an_admin(incident):
    _, shell = incident
    page = read_section(PAGES, SECTION)
    steps = re.findall(r"```console\n\$ (.*?)\n(.*?)```", page, re.DOTALL)
    assert len(steps) == 3
    output = ""
    for command, printed in steps:
        # The reader copies the token's id from the previous output.
        output = show(
            shell, re.sub(r"\bID\b", lambda _, last=output: ID.findall(last)[-1], command)
        )
        assert VARYING.sub("*", output) == VARYING.sub("*", printed)
    by_temp, received = (show(shell, command) for command in read_page_commands(SECTION)[3:])
    assert "token.create" in by_temp
    assert "node/n9 secret.issue service/web from 127.0.0.1 (secret/db version 1)" in received


def test_only_a_terminal_without_a_filter_folds_routine_entries(incident) -> None:
    _, shell = incident
    for verb in ("query", "tail -n 100"):
        folded = show(shell, f"audit {verb}")
        assert "rollout.update" not in folded
        assert "of the managers; to see all, add `--all" in folded
        for flags in (
            "--all",
            "--format table",
            "--format json",
            "--since 1d",
            "--caller manager/m1",
        ):
            assert "rollout.update" in show(shell, f"audit {verb} {flags}")
        assert "rollout.update" in shell.ok("audit", *verb.split())
    assert "rollout.update" in shell.ok("audit", "export", "-")


@pytest.mark.threat("T-226")
def test_address_is_that_of_the_connection_whatever_the_headers_say(incident) -> None:
    cluster, shell = incident
    headers = {"x-forwarded-for": "192.0.2.1", "forwarded": "for=192.0.2.1"}
    assert cluster.call("POST", "/v1/secrets?name=key", b"x", headers=headers).status == 201
    entry = json.loads(shell.ok("audit", "query", "--resource", "secret/key", "--format", "json"))
    assert entry["address"] == "127.0.0.1"


def test_renewals_of_a_node_have_its_address(incident) -> None:
    _, shell = incident
    shell.ok("service", "create", "red", "--certificate", "--constraint", "node.name==n1")
    shell.ok("ca", "rotate", "control", "--detach", "--yes")
    time.sleep(30)
    found = show(shell, "audit query --caller node/n1")
    assert "node/n1 service.certificate service/red from 127.0.0.1" in found
    assert "node/n1 node.renew node/n1 from 127.0.0.1" in found


def test_log_shows_that_a_check_of_services_was_overridden(incident) -> None:
    _, shell = incident
    shell.ok("team", "create", "pay")
    shell.ok("team", "update", "pay", "--grant", "env=shared:use")
    assert "keep-services" not in show(shell, "audit query --resource team/pay")
    shell.ok("team", "update", "pay", "--grant-rm", "env=shared", "--keep-services")
    shell.ok("secret", "label", "db", "env=prod", "--keep-services")
    for resource in ("team/pay", "secret/db"):
        assert "keep-services: yes" in show(shell, f"audit query --resource {resource}")


def test_eviction_differs_from_a_removal_and_leads_to_the_rotations_that_it_started(incident):
    _, shell = incident
    shell.ok("secret", "update", "db", "--generate", "password")
    shell.run("node", "evict", "n9", "--rotate", "--detach")
    shell.ok("node", "rm", "--force", "n1")
    evicted, removed = show(shell, "audit query --action node.remove").split("node.remove")[1:]
    assert "evict: yes; rotate: yes" in " ".join(evicted.split())
    assert "evict" not in removed
    assert "secret.rotate secret/db" in show(shell, "audit query --resource node/n9")


def test_filters_can_be_copied_with_blanks_and_shortened_but_not_be_blank(incident) -> None:
    _, shell = incident
    flags = ("audit", "query", "--format=json")
    created = json.loads(shell.ok(*flags, "--resource= db ", "--action=create ").splitlines()[0])
    assert created["action"] == "secret.create"
    assert json.loads(shell.ok(*flags, f"--request-id={created['request_id'][:8]}…")) == created
    assert shell.run(*flags, "--caller= ").stdout == ""


@pytest.mark.parametrize("is_delivered", [True, False])
def test_history_says_that_an_earlier_secret_had_the_name(incident, is_delivered: bool) -> None:
    cluster, shell = incident
    name = f"reused-{is_delivered}"
    history = ("audit", "query", f"--resource=secret/{name}", "--action=secret.create")
    shell.ok("secret", "create", name, stdin=b"one")
    if is_delivered:
        cluster.add_agent(name="fresh")
        shell.ok("service", "create", "reader", "--secret", name)
        shell.ok("service", "rm", "reader")
    assert shell.run(*history).stderr == ""
    shell.ok("secret", "rm", name)
    shell.ok("secret", "create", name, stdin=b"two")
    assert shell.run(*history).stderr.count("an earlier secret had this name") == 1
    # The newest page ends before the removal, so only the receipts can tell.
    assert ("earlier" in shell.run("audit", "tail", "-n1", history[2]).stderr) is is_delivered
    advice = re.findall(
        r"`strongroom (secret where \w+)`", shell.run("secret", "where", name).stderr
    )
    assert ["reader" in shell.ok(*line.split()) for line in advice] == [True] * is_delivered
