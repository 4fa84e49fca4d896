"""Rotate certificate authorities under load, while a manager is killed and a node is offline."""

import pytest
from cryptography import x509

from strongroom.cluster.protocol.errors import Unauthenticated
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import AgentProcess, Credential, empty_cluster, wait_until
from tests.harness.network.ports import find_free_ports
from tests.processes.e2e.mutual_tls import CLIENT, SERVER, run_app

TTL_S = 20.0
RED_UID = 28_001
ROTATION_TIMEOUT_S = 600.0


def read_trusted_key_ids(agent: AgentProcess) -> set[bytes]:
    """Return the key ids of the CAs that the service `red` trusts (its `ca.crt`) on this node."""
    found = agent.read("red", "ca.crt")
    assert found is not None
    return {
        certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest
        for certificate in x509.load_pem_x509_certificates(found)
    }


@pytest.mark.threat("T-93")
@pytest.mark.long
def test_mutual_tls_never_fails_during_a_workload_ca_rotation() -> None:
    """Two programs keep connecting to each other while the CA that signs their certificates is
    replaced. A third node is offline meanwhile, and must switch to the new CA when it returns.
    """
    with empty_cluster("etcd") as cluster:
        cluster.initialise(3, service_ttl_s=TTL_S)
        near, far, away = (cluster.add_agent() for _ in range(3))
        cluster.create_secret("shared", b"one")
        cluster.create_service("red", RED_UID, "shared", certificate=True, **{"global": True})
        shell = open_admin_shell(cluster)
        nodes = (near, far, away)
        wait_until(
            lambda: all(node.read("red", "ca.crt") for node in nodes), "all nodes have files"
        )
        before = read_trusted_key_ids(near)
        (port,) = find_free_ports(1)
        with (
            run_app(cluster, near, "red", SERVER, port),
            run_app(cluster, far, "red", CLIENT, port) as client,
        ):
            wait_until(lambda: any(line.get("echoed") for line in client.lines()), "they talk")
            begun = len(client.lines())
            away.kill()
            shell.ok("ca", "rotate", "workload", "--detach")
            (holder,) = [manager for manager in cluster.managers if "duty.taken" in manager.text()]
            holder.kill()
            command = shell.start("ca", "rotate", "workload")
            assert command.wait(ROTATION_TIMEOUT_S) == 0, command.text()
            attempts = client.lines()[begun:]
        after = read_trusted_key_ids(near)
        assert after == read_trusted_key_ids(far)
        assert len(after) == 1
        assert not after & before
        assert read_trusted_key_ids(away) == before
        away.start()
        wait_until(
            lambda: read_trusted_key_ids(away) == after, "it gets the new authority when it is back"
        )
    assert len(attempts) > 100
    assert [line for line in attempts if not (line.get("echoed") and line.get("red"))] == []


def read_control_cas(agent: AgentProcess) -> tuple[bytes, ...]:
    """Return the CAs that a node trusts for the certificates of cluster members."""
    return Credential.load_from_node(agent.data_dir).control


@pytest.mark.threat("T-94")
@pytest.mark.parametrize("role", ["control", pytest.param("root", marks=pytest.mark.long)])
def test_secrets_are_delivered_while_a_certificate_authority_is_rotated(role: str) -> None:
    """The CA rotation must finish despite a temporarily offline node and a killed manager."""
    with empty_cluster("etcd") as cluster:
        cluster.initialise(3, service_ttl_s=TTL_S)
        near, away = (cluster.add_agent() for _ in range(2))
        cluster.create_secret("shared", b"0")
        where = [f"node.name=={near.name}"]
        cluster.create_service("red", RED_UID, "shared", constraints=where)
        shell = open_admin_shell(cluster)
        before, stolen = read_control_cas(near), Credential.load_from_node(near.data_dir)
        away.kill()
        shell.ok("ca", "rotate", role, "--yes", "--detach")
        (holder,) = [manager for manager in cluster.managers if "duty.taken" in manager.text()]
        holder.kill()
        command = shell.start("ca", "rotate", role)
        number = 0
        while command.running:
            number += 1
            shell.ok("secret", "rotate", "shared", "-", stdin=str(number).encode())
            assert near.read("red", "shared") == str(number).encode()
            rows = [row for row in shell.json("ca", "ls") if row["step"]]
            waiting = [member["name"] for row in rows for member in row["waiting"]]
            if not away.running and waiting == [away.name]:
                away.start()
        assert command.wait() == 0, command.text()
        assert number > 1
        after = read_control_cas(near)
        assert after == read_control_cas(away)
        assert len(after) == 1
        assert not set(after) & set(before)
        others = [manager for manager in cluster.managers if manager is not holder]
        stolen = Credential(stolen.chain_pem, stolen.key_pem, after)
        with pytest.raises(Unauthenticated):
            cluster.call("POST", "/v1/issue", {}, credential=stolen, managers=others)
        holder.start()
        holder.unlock(cluster.unlock_key)
        renewed = Credential.load_from_node(near.data_dir)
        response = cluster.call("POST", "/v1/issue", {}, credential=renewed, managers=[holder])
        assert response.status == 400, "it knows the node, and misses the rest of the request"
