"""The authority of services is replaced while their programs talk, a manager dies and a node is
away."""

import pytest
from cryptography import x509

from strongroom.cluster.protocol.errors import Unauthenticated
from tests.harness.clusters.command_line import admin_shell
from tests.harness.clusters.running import AgentProcess, Credential, empty_cluster, wait_until
from tests.harness.network.ports import free_ports
from tests.processes.e2e.mutual_tls import CLIENT, SERVER, app

TTL_S = 20.0
RED_UID = 28_001
FOLLOWED_S = 600.0


def anchors(agent: AgentProcess) -> set[bytes]:
    """Return the keys that the service trusts on a node."""
    found = agent.read("red", "ca.crt")
    assert found is not None
    return {
        one.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest
        for one in x509.load_pem_x509_certificates(found)
    }


@pytest.mark.threat("T-93")
@pytest.mark.long
def test_services_talk_on_while_their_authority_is_replaced() -> None:
    """No request fails; afterwards nobody trusts the old authority, nor the node that was away."""
    with empty_cluster("etcd") as cluster:
        cluster.found(3, service_ttl_s=TTL_S)
        near, far, away = (cluster.add_agent() for _ in range(3))
        cluster.create_secret("shared", b"one")
        cluster.create_service("red", RED_UID, "shared", certificate=True, **{"global": True})
        shell = admin_shell(cluster)
        nodes = (near, far, away)
        wait_until(lambda: all(one.read("red", "ca.crt") for one in nodes), "all nodes have files")
        before = anchors(near)
        (port,) = free_ports(1)
        with (
            app(cluster, near, "red", SERVER, port),
            app(cluster, far, "red", CLIENT, port) as client,
        ):
            wait_until(lambda: any(line.get("answered") for line in client.lines()), "they talk")
            begun = len(client.lines())
            away.kill()
            shell.ok("ca", "rotate", "workload", "--detach")
            (holder,) = [one for one in cluster.managers if "duty.taken" in one.text()]
            holder.kill()
            command = shell.start("ca", "rotate", "workload")
            assert command.wait(FOLLOWED_S) == 0, command.text()
            said = client.lines()[begun:]
        after = anchors(near)
        assert after == anchors(far)
        assert len(after) == 1
        assert not after & before
        assert anchors(away) == before
        away.start()
        wait_until(lambda: anchors(away) == after, "it gets the new authority when it is back")
    assert len(said) > 100
    assert [line for line in said if not (line.get("answered") and line.get("red"))] == []


def control(agent: AgentProcess) -> tuple[bytes, ...]:
    """Return the control authorities that a node trusts."""
    return Credential.of_node(agent.data_dir).control


@pytest.mark.threat("T-94")
@pytest.mark.parametrize("role", ["control", pytest.param("root", marks=pytest.mark.long)])
def test_cluster_works_on_while_its_own_authority_is_replaced(role: str) -> None:
    """Each request is answered and each secret arrives; the rotation waits for the node that is
    away, and a manager that was killed follows later."""
    with empty_cluster("etcd") as cluster:
        cluster.found(3, service_ttl_s=TTL_S)
        near, away = (cluster.add_agent() for _ in range(2))
        cluster.create_secret("shared", b"0")
        where = [f"node.name=={near.name}"]
        cluster.create_service("red", RED_UID, "shared", constraints=where)
        shell = admin_shell(cluster)
        before, stolen = control(near), Credential.of_node(near.data_dir)
        away.kill()
        shell.ok("ca", "rotate", role, "--yes", "--detach")
        (holder,) = [one for one in cluster.managers if "duty.taken" in one.text()]
        holder.kill()
        command = shell.start("ca", "rotate", role)
        number = 0
        while command.running:
            number += 1
            shell.ok("secret", "rotate", "shared", "-", stdin=str(number).encode())
            assert near.read("red", "shared") == str(number).encode()
            rows = [row for row in shell.json("ca", "ls") if row["step"]]
            waiting = [one["name"] for row in rows for one in row["waiting"]]
            if not away.running and waiting == [away.name]:
                away.start()
        assert command.wait() == 0, command.text()
        assert number > 1
        after = control(near)
        assert after == control(away)
        assert len(after) == 1
        assert not set(after) & set(before)
        others = [one for one in cluster.managers if one is not holder]
        stolen = Credential(stolen.chain_pem, stolen.key_pem, after)
        with pytest.raises(Unauthenticated):
            cluster.call("POST", "/v1/issue", {}, credential=stolen, managers=others)
        holder.start()
        holder.unlock(cluster.unlock_key)
        renewed = Credential.of_node(near.data_dir)
        answer = cluster.call("POST", "/v1/issue", {}, credential=renewed, managers=[holder])
        assert answer.status == 400, "it knows the node, and misses the rest of the request"
