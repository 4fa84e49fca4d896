"""Revert real managers to a disk snapshot while an agent has newer files."""

import pytest

from strongroom.agent.membership.identity import DataDirectory
from strongroom.agent.membership.joining import renew_expired
from strongroom.cluster.features.setup import local_node
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import running_cluster, wait_until
from tests.harness.clusters.snapshots import RevertScenario, Snapshot

pytestmark = pytest.mark.threat("T-26")


@pytest.fixture
def site(request):
    managers, engine = getattr(request, "param", (1, "sqlite"))
    with running_cluster(managers, agents=1, engine=engine) as cluster:
        yield RevertScenario(cluster, open_admin_shell(cluster))


def test_nodes_keep_their_secrets_when_a_manager_is_restored_from_a_disk_snapshot(
    site, monkeypatch
):
    control_socket = site.cluster.agents[0].run_dir / "control.sock"
    monkeypatch.setattr(local_node, "_CONTROL_SOCKET", str(control_socket))
    snapshot = Snapshot(site.cluster)
    site.change()
    for number in range(30):
        site.type(f"secret create lost-{number} -", b"x")
    snapshot.revert()

    wait_until(lambda: site.shell.run("status").code == 0, "the context gets in")
    findings = site.wait_for_claim("revision")
    wait_until(lambda: local_node._fetch_agent_status().not_admitted, "setup sees the refusal")
    assert not local_node.is_in_session()
    site.type_advice(findings, "node admit")
    wait_until(local_node.is_in_session, "setup sees the session")
    site.store_lost_secrets()


@pytest.mark.parametrize(
    "site", [(1, "sqlite"), pytest.param((3, "etcd"), marks=pytest.mark.long)], indirect=True
)
def test_node_keeps_its_secret_if_a_restored_manager_has_a_conflicting_value_for_the_version(site):
    snapshot = Snapshot(site.cluster)
    site.change()
    site.node.stop()
    site.revert(snapshot)
    site.type("secret rotate db - --detach", b"other bytes")
    site.write_past_lost_revision()
    site.node.start()

    findings = site.wait_for_claim("version")
    site.type_advice(findings, "node admit")
    assert "another value under this number" in site.lost()["db"]["detail"]
    site.store_lost_secrets()


def test_node_keeps_its_secrets_if_restoring_a_disk_snapshot_undoes_its_certificate_renewal(site):
    snapshot = Snapshot(site.cluster)
    site.change()
    site.node.stop()
    data = DataDirectory(site.node.data_dir)
    first_end = data.fetch_identity().validity[1]
    wait_until(
        lambda: renew_expired(data.fetch_identity(), data).validity[1] > first_end, "it is renewed"
    )
    site.revert(snapshot)
    site.write_past_lost_revision()
    site.node.start()

    site.type_advice(site.wait_for_claim("certificate"), "node admit")
    site.store_lost_secrets()


def test_joining_a_node_again_warns_that_its_secret_files_will_be_deleted(site):
    snapshot = Snapshot(site.cluster)
    late = site.cluster.add_agent()
    site.type("secret create key -", b"only copy")
    site.type("service create shop --secret key --constraint node.name==n2")
    site.revert(snapshot)
    wait_until(lambda: "first save them" in late.text(), "the agent logs the next step")
    token = site.cluster.ok("POST", "/v1/tokens", {"role": "worker"})["token"].encode()

    def join(data_dir):
        words = "--manager", site.cluster.managers[0].join, "--name", "n2"
        places = "--data-dir", str(data_dir), "--run-dir", str(late.run_dir)
        return site.shell.run("join", *words, *places, stdin=token, program="strongroom-agent")

    refused = join(late.data_dir)
    assert refused.code == 1
    assert "that deletes its services' files" in refused.stderr
    late.stop()
    joined = join(late.base / "new")
    assert joined.code == 0
    assert "warning: this machine still has files of shop" in joined.stderr
    assert late.read("shop", "key") == b"only copy"
    assert "warning" not in join(late.base / "new").stderr
