"""Follow the manual's restore after a theft while an agent runs, then try the stolen
credentials."""

import json
import re
import shlex
import shutil
import ssl
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from cryptography import x509

from strongroom.cluster.protocol.errors import ClusterError
from tests.harness.clusters.command_line import SCRIPTS, CommandLine
from tests.harness.clusters.running import (
    AgentProcess,
    Credential,
    ManagerProcess,
    RunningCluster,
    empty_cluster,
    wait_until,
)
from tests.harness.documentation.how_to_pages import PAGES
from tests.harness.documentation.pages import read_section
from tests.harness.host.pasting import with_terminal

pytestmark = pytest.mark.needs_root


@dataclass
class StolenCredentials:
    """The credentials that a thief has, besides the manager's data directory and unlock key."""

    token: str
    node: Credential
    operator: Credential
    service_chain: bytes


def _create_cluster(
    cluster: RunningCluster, admin: CommandLine
) -> tuple[AgentProcess, StolenCredentials]:
    """Initialise `cluster` with a node, a secret, a service and a team, and back it up.

    Return the node's agent, and the credentials that the test treats as stolen.
    """
    cluster.initialise()
    assert cluster.operator is not None
    socket = ("--admin-socket", str(cluster.managers[0].admin_socket))
    agent = cluster.add_agent({"rack": "7"})
    cluster.create_secret("db", b"stolen")
    cluster.create_service("web", 20_001, "db", certificate=True)
    cluster.ok("POST", "/v1/teams", {"name": "red"})
    token = cluster.ok("POST", "/v1/tokens", {"role": "worker"})["token"]
    (admin.home / "unlock.key").write_text(cluster.unlock_key)
    (admin.home / "old.checkpoint").write_text(
        json.dumps(cluster.ok("GET", "/v1/audit/checkpoint"))
    )
    admin.ok("backup", "create", "FILE", *socket)
    chain = wait_until(lambda: agent.read("web", "tls.crt"), "the service has a certificate")
    return agent, StolenCredentials(
        token, Credential.load_from_node(agent.data_dir), cluster.operator, chain
    )


def _list_documented_commands() -> list[str]:
    text = re.sub(r"\\\n\s*", "", read_section(PAGES, "disasters#restore-after-a-theft"))
    return re.findall(r"^ +# (strongroom.*)$", text, re.MULTILINE)


def _run_command(admin: CommandLine, command: str, new: ManagerProcess, agent: AgentProcess) -> str:
    program, *words = shlex.split(command.replace("HOST:7444", new.join))
    if "restore" in words:
        words += ["--admin-socket", str(new.admin_socket)]
    if program == "strongroom-agent":
        words += ["--data-dir", str(agent.data_dir)]
    if words[:3] == ["backup", "key", "create"]:  # it shows the key only on a terminal
        line = with_terminal(shlex.join([str(SCRIPTS / program), *words]))
        done = admin.run_program("sh", "-c", line)
        assert done.code == 0, done
        return done.stdout
    key = (admin.home / "unlock.key").read_bytes()
    if "restore" in words:
        done = admin.run(*words, stdin=key)
        assert (done.code, len(done.stdout.splitlines())) == (0, 1), "the pipe gets only the key"
        return done.stdout + done.stderr
    return admin.ok(*words, program=program, stdin=key)


def _is_issued_by(chain: bytes, anchors: bytes) -> bool:
    leaf = x509.load_pem_x509_certificate(chain)
    return any(leaf.issuer == anchor.subject for anchor in x509.load_pem_x509_certificates(anchors))


@pytest.mark.threat("T-133")
def test_cluster_restored_after_a_theft_refuses_stolen_credentials_but_keeps_its_nodes() -> None:
    with empty_cluster() as cluster:
        admin = CommandLine(cluster.base / "admin")
        agent, credentials = _create_cluster(cluster, admin)
        stolen, new = cluster.managers[0], cluster.add_manager()
        stolen.stop()
        restore, trust, on_node, rotate, *rest = _list_documented_commands()

        printed = _run_command(admin, restore, new, agent)
        assert printed.startswith("SRUNLK-")
        assert not (admin.home / "-").exists(), "the new unlock key must reach no disk"
        assert f"strongroom-agent trust --token-file n1.trust.token --manager {new.join}" in printed
        for line in printed.splitlines():
            if line.startswith("  strongroom "):
                _run_command(admin, line, new, agent)
        assert "  strongroom backup key create\n" in printed
        assert not (admin.home / "recovery.key").exists(), "nor must the new recovery key"
        refusal = admin.refused(1, "node", "admit", "n1")
        assert "proves nothing; run `strongroom node trust n1" in refusal
        assert "secret db must be rotated" in admin.run("status").stdout
        assert admin.json("audit", "verify", "--checkpoint", "old.checkpoint")["whole"]
        assert admin.json("team", "inspect", "red")["name"] == "red"

        for command in (trust, on_node):
            _run_command(admin, command, new, agent)
        assert agent.read("web", "db") == b"stolen"
        wait_until(lambda: admin.json("node", "ls")[0]["state"] == "ready", "n1 has come over")
        assert admin.json("node", "ls")[0]["labels"] == {"rack": "7"}
        for command in (rotate, *rest):
            _run_command(admin, command, new, agent)
        assert len(agent.read("web", "db") or b"") == 32
        wait_until(lambda: not admin.json("secret", "ls")[0]["must_rotate"], "the mark is gone")
        wait_until(
            lambda: agent.read("web", "tls.crt") != credentials.service_chain, "it is renewed"
        )
        anchors = agent.read("web", "ca.crt") or b""
        assert _is_issued_by(agent.read("web", "tls.crt") or b"", anchors)
        assert not _is_issued_by(credentials.service_chain, anchors)

        _assert_credentials_refused(cluster, admin, credentials)
        _assert_stolen_manager_refused(cluster, agent)


def _assert_credentials_refused(
    cluster: RunningCluster, admin: CommandLine, credentials: StolenCredentials
) -> None:
    """Assert that the stolen certificates, join token and unlock key no longer work."""
    new, control = (
        cluster.managers[1],
        Credential.load_from_node(cluster.agents[0].data_dir).control,
    )
    for old in (credentials.node, credentials.operator):
        with pytest.raises((ClusterError, ssl.SSLError)):
            cluster.call(
                "GET", "/v1/status", credential=replace(old, control=control), managers=[new]
            )
    fresh = admin.ok("token", "create", "--role", "worker").strip().split("-")
    with_new_root = "-".join((*fresh[:3], *credentials.token.split("-")[3:]))
    for token in (credentials.token, with_new_root):
        joined = admin.run(
            "join", "--name", "thief", "--manager", new.join, "--data-dir", "thief",
            stdin=token.encode(), program="strongroom-agent",
        )  # fmt: skip
        assert joined.code == 3, joined
    admin.refused(3, "backup", "verify", "new.backup", "--unlock-key-file", "unlock.key")


def _assert_stolen_manager_refused(cluster: RunningCluster, agent: AgentProcess) -> None:
    """Assert that a stolen manager is useless against the manager that has replaced it.

    `agent` must reject the stolen manager even at the replacement's address. The stolen unlock key
    must not open a copy of the replacement's store.
    """
    stolen, new = cluster.managers
    new.stop()
    stolen.argv = [word.replace(stolen.api, new.api) for word in stolen.argv]
    stolen.start()
    stolen.unlock(cluster.unlock_key)
    logged = len(agent.text())
    wait_until(lambda: "does not verify" in agent.text()[logged:], "the agent has refused it")
    stolen.stop()

    engine = Path("data", "engine")
    shutil.rmtree(stolen.base / engine)
    shutil.copytree(new.base / engine, stolen.base / engine)
    stolen.start()
    steps = stolen.admin_steps("/admin/unlock", {"unlock_key": cluster.unlock_key})
    assert "error" in steps[-1], steps
