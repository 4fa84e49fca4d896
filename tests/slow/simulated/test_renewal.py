"""A node renews its short-lived certificate without missing a secret rotation."""

import contextlib
import time
from collections.abc import Iterator

import pytest
from cryptography import x509
from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed

from strongroom.cluster.protocol import wire
from tests.harness.clusters.running import Credential, wait_until
from tests.harness.security.attacker import build_hello
from tests.harness.simulation.processes import SimulatedCluster, simulated_cluster

NODE_TTL_S = 60.0
AHEAD_S = 200.0
"""How far the simulated clock starts ahead of the real one. OpenSSL reads the real date and
certificates are backdated by five minutes, so OpenSSL accepts them for 100 simulated and 260 real
seconds."""


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    with simulated_cluster(agents=1, start_s=time.time() + AHEAD_S, node_ttl_s=NODE_TTL_S) as made:
        made.members.store.sync_s = 0.07  # so that a rotation is under way at every moment
        yield made


async def _read_until_closed(address: str, credential: Credential) -> list[wire.FromManager]:
    """Connect to the manager at `address` as an agent, and return all messages received until the
    manager closes the connection.
    """
    received, url = [], f"wss://{address}/v1/session"
    async with connect(url, ssl=credential.context(), proxy=None) as session:
        await session.send(wire.encode(build_hello()))
        with contextlib.suppress(ConnectionClosed):
            while True:
                received.append(wire.decode_from_manager(await session.recv()))
    return received


def test_no_message_is_lost_while_a_certificate_is_renewed(cluster: SimulatedCluster) -> None:
    """An agent switches to a new connection when it renews its certificate. The test keeps rotating
    a secret meanwhile, and every version must reach the node. It also checks that another
    connection made with the old certificate stays open until that certificate expires.
    """
    (agent,) = cluster.agents
    first = Credential.load_from_node(agent.data_dir)
    not_after = x509.load_pem_x509_certificate(first.chain_pem).not_valid_after_utc
    cluster.create_secret("renewed", b"0")
    cluster.create_service("renewed", 27_001, "renewed")
    reading = cluster.members.loop.create_task(_read_until_closed(cluster.managers[0].api, first))
    number, opened = 0, agent.text().count("link.opened")
    while agent.text().count("identity.renewed") < 1 or number < 20:
        number += 1
        cluster.rotate("renewed", str(number).encode())
        assert agent.read("renewed", "renewed") == str(number).encode()
        assert cluster.members.clock.now() < not_after, "renewed at 50 to 80 % of its life"
    wait_until(lambda: '"reason": "renewed"' in agent.text(), "the first session is closed")
    for _ in range(5):
        number += 1
        cluster.rotate("renewed", str(number).encode())
        assert agent.read("renewed", "renewed") == str(number).encode()
    assert agent.text().count("link.opened") == opened + 1
    assert "session.lost" not in agent.text()
    renewed = Credential.load_from_node(agent.data_dir)
    assert renewed.chain_pem != first.chain_pem
    assert renewed.key_pem != first.key_pem, "a new certificate is for a new key"

    assert not reading.done(), "its certificate has not ended yet"
    assert agent.running
    agent.stop()  # a second renewal would replace the first certificate, and end its session
    wait_until(reading.done, "the manager ends the session", NODE_TTL_S)
    assert any(isinstance(message, wire.Snapshot) for message in reading.result())
    assert cluster.members.clock.now() >= not_after
    agent.start()
    cluster.rotate("renewed", b"last")
    wait_until(lambda: agent.read("renewed", "renewed") == b"last", "the agent is back")
