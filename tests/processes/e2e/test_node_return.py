"""Nodes rejoin a restored cluster after an address change, an expiry or a CA rotation."""

import os
import subprocess
from collections.abc import Iterator
from itertools import permutations

import pytest

from strongroom.agent.membership.identity import DataDirectory
from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import (
    TRUST_DOMAIN,
    AgentProcess,
    Credential,
    ManagerProcess,
    RunningCluster,
    empty_cluster,
    wait_until,
)
from tests.harness.host.faketime import ONLY_THE_DATE, require_faketime
from tests.harness.servers.etcd_cluster import require_etcd

pytestmark = pytest.mark.needs_root


class Site:
    """One manager and two nodes with a service each, and helpers for the admin's commands."""

    def __init__(self, cluster: RunningCluster) -> None:
        self.cluster = cluster
        self.admin = CommandLine(cluster.base / "admin")
        self.key = str(cluster.base / "unlock.key")

    def create_cluster(self, *flags: str) -> None:
        self.manager = self.cluster.add_manager()
        self.run_on_admin_socket(
            "init", "--engine", self.cluster.engine, "--trust-domain", TRUST_DOMAIN, *flags
        )
        self.admin.ok("secret", "create", "db", "-", stdin=b"one")
        for name in ("n1", "n2"):
            agent = AgentProcess(name, self.cluster.base / name, self.cluster.env)
            self.cluster.agents.append(agent)
            token = self.admin.ok("token", "create", "--role", "worker")
            agent.join(token, [self.manager.join])
            agent.start()
            self.admin.ok("node", "update", name, "--label-add", f"rack={name}")
            placed = ("--constraint", f"node.labels.rack=={name}")
            self.admin.ok("service", "create", name, "--secret", "db", "--certificate", *placed)
            wait_until(lambda agent=agent: agent.read(agent.name, "tls.crt"), "it has its files")

    def run_on_admin_socket(self, *words: str) -> str:
        socket_flag = ("--admin-socket", str(self.manager.admin_socket))
        return self.admin.ok(*words, "--unlock-key-file", self.key, *socket_flag)

    def backup(self, name: str) -> str:
        path = str(self.cluster.base / name)
        self.admin.ok("backup", "create", path)
        return path

    def restore(self, backup: str, host: str = "127.0.0.1") -> None:
        """Stop the current manager, and restore `backup` on a new manager that listens on `host`.

        If `host` is not the default, the new manager uses the old manager's port numbers.
        """
        old = self.manager
        old.stop()
        name = f"m{len(self.cluster.managers) + 1}"
        etcd = require_etcd() if self.cluster.engine == "etcd" else None
        new = self.manager = ManagerProcess(name, self.cluster.base / name, self.cluster.env, etcd)
        if host != "127.0.0.1":
            for port, before in ((new.api_port, old.api_port), (new.join_port, old.join_port)):
                new.argv[new.argv.index(f"127.0.0.1:{port}")] = f"{host}:{before}"
            new.argv[new.argv.index("--advertise") + 1] = host
            new.api_port, new.join_port = old.api_port, old.join_port
        self.cluster.managers.append(new)
        new.start()
        self.admin = CommandLine(self.cluster.base / f"admin-{name}", self.cluster.env)
        self.run_on_admin_socket("backup", "restore", backup, "--engine", self.cluster.engine)

    def trust(self, agent: AgentProcess, token: str):
        words = ("trust", "--data-dir", str(agent.data_dir), "--manager", self.manager.join)
        return self.admin.run(*words, stdin=token.encode(), program="strongroom-agent")

    def find_ca_rotation(self, role: str):
        rows = self.admin.json("ca", "ls")
        return next((row for row in rows if row["role"] == role and row["step"]), None)

    def check_delivery(self, value: bytes) -> None:
        self.admin.ok("secret", "rotate", "db", "-", "--detach", stdin=value)
        for agent in self.cluster.agents:
            wait_until(lambda agent=agent: agent.read(agent.name, "db") == value, "a new value")
            node = self.admin.json("node", "inspect", agent.name)
            assert node["labels"] == {"rack": agent.name}


@pytest.fixture
def site() -> Iterator[Site]:
    with empty_cluster() as cluster:
        yield Site(cluster)


def verify_each_other(*agents: AgentProcess) -> bool:
    for own, peer in permutations(agents, 2):
        anchors, chain = own.mount(own.name) / "ca.crt", peer.mount(peer.name) / "tls.crt"
        command = ["openssl", "verify", "-no_check_time", "-CAfile", anchors, chain]
        if subprocess.run(command, capture_output=True, check=False).returncode:
            return False
    return True


def load_identity(agent: AgentProcess):
    return DataDirectory(agent.data_dir).fetch_identity()


def test_nodes_can_rejoin_with_a_token_after_a_backup_restore_undoes_a_ca_rotation(
    site: Site,
):
    site.create_cluster("--service-ttl", "20s")
    running, stopped = site.cluster.agents
    backup, old_admin, old_manager = site.backup("before"), site.admin, site.manager
    site.admin.ok("ca", "rotate", "control")
    stopped.stop()
    before = {agent.name: load_identity(agent) for agent in (running, stopped)}
    pid = running.pid
    site.restore(backup)

    tokens = {name: site.admin.ok("node", "trust", name) for name in before}
    wrong = site.trust(running, tokens["n2"])
    assert wrong.code == 3
    assert "for node n2" in wrong.stderr
    assert "running agent uses it" in site.trust(running, tokens["n1"]).stderr
    for path in (stopped.data_dir, *stopped.data_dir.iterdir()):
        os.chown(path, 64_000, 64_000)  # as for an agent that does not run as root
    assert "start its agent" in site.trust(stopped, tokens["n2"]).stderr
    assert {path.stat().st_uid for path in stopped.data_dir.rglob("*")} == {64_000}
    os.chown(stopped.data_dir, 0, 0)
    assert site.trust(running, tokens["n1"]).code == 3
    assert [agent.read(agent.name, "db") for agent in (running, stopped)] == [b"one", b"one"]
    stopped.start()
    site.check_delivery(b"two")
    assert running.pid == pid
    for agent in (running, stopped):
        now = load_identity(agent)
        assert now.id == before[agent.name].id
        assert now.key_pem != before[agent.name].key_pem

    # Again, while the node has a session: the certificate that it has now stops working.
    replaced = Credential.load_from_node(running.data_dir)
    assert site.trust(running, site.admin.ok("node", "trust", "n1")).code == 0
    site.check_delivery(b"three")
    refused = site.cluster.call(
        "POST", "/v1/issue", {}, credential=replaced, managers=[site.manager]
    )
    assert refused.status == 401

    # An operator's context from after the rotation, at the address that it knows.
    site.manager.stop()
    site.manager.argv[site.manager.argv.index(site.manager.api)] = old_manager.api
    site.manager.start()
    site.run_on_admin_socket("unlock")
    assert "operator enrol --manager HOST:7444 --context" in old_admin.refused(5, "node", "ls")


@pytest.mark.long
def test_expired_nodes_rejoin_after_a_ten_year_old_backup_is_restored_at_a_new_address(site: Site):
    """After ten years, the nodes' certificates and the intermediate CAs have all expired. The nodes
    can still rejoin, because the root CA that they trust is still valid.
    """
    later = {"FAKETIME": "+3655d", **ONLY_THE_DATE}
    later["LD_PRELOAD"] = str(require_faketime())
    site.create_cluster()
    backup, agents = site.backup("old"), site.cluster.agents
    chains = [agent.read(agent.name, "tls.crt") for agent in agents]
    for process in (*agents, site.manager):
        process.stop()
        process.env |= later
    site.cluster.env |= later
    site.manager.start()
    site.run_on_admin_socket("unlock")
    site.restore(backup, host="127.0.0.2")
    for agent in agents:
        agent.argv += ["--manager", f"127.0.0.2:{site.manager.api_port}"]
        agent.start()
    done = site.admin.run("node", "admit", "n1", "n2")
    assert done.code == 0, done
    assert done.stderr == "", done
    assert {node["state"] for node in site.admin.json("node", "ls")} == {"ready"}
    site.check_delivery(b"two")
    for agent, chain in zip(agents, chains, strict=True):
        wait_until(lambda a=agent, old=chain: a.read(a.name, "tls.crt") != old, "it is renewed")
    assert verify_each_other(*agents)


@pytest.mark.long
@pytest.mark.parametrize("step", [1, 2, 3])
def test_nodes_rejoin_after_restoring_a_backup_taken_during_a_ca_rotation(site: Site, step: int):
    site.create_cluster("--service-ttl", "20s")
    site.admin.ok("ca", "rotate", "control", "--detach")
    wait_until(lambda: site.find_ca_rotation("control")["step"] == step, "the step has begun")
    backup = site.backup("during")
    site.restore(backup, host="127.0.0.2")
    waiting = site.find_ca_rotation("control")
    assert waiting["step"] == step
    assert waiting["waits_for_admission"] == ["n1", "n2"]
    for agent in site.cluster.agents:
        agent.stop()
        agent.argv += ["--manager", f"127.0.0.2:{site.manager.api_port}"]
        agent.start()
    site.admin.ok("node", "admit", "n1", "n2")
    site.admin.ok("ca", "rotate", "control")
    for agent in site.cluster.agents:
        agent.stop()
        agent.start()
    site.check_delivery(b"two")


@pytest.mark.long
def test_services_trust_each_other_after_a_restore_undoes_a_ca_rotation(site: Site) -> None:
    site.create_cluster("--service-ttl", "90s")
    backup, agents = site.backup("before"), site.cluster.agents
    anchors = agents[0].read("n1", "ca.crt")
    site.admin.ok("ca", "rotate", "workload")
    site.restore(backup)
    for agent in agents:
        assert agent.read(agent.name, "ca.crt") != anchors
        assert site.trust(agent, site.admin.ok("node", "trust", agent.name)).code == 0
    for agent in agents:
        wait_until(lambda a=agent: a.read(a.name, "ca.crt") == anchors, "it has renewed")
    assert verify_each_other(*agents)
