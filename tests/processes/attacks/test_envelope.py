"""An attacker who can read and change a session inside TLS cannot read or replay values."""

from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import msgspec
import pytest

from strongroom.agent.config import AgentConfig
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.node_envelope import Recipient
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import EnvelopeKey, ServiceAssignment, VersionKey
from tests.harness.clusters.running import Credential, RunningCluster, running_cluster
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.scripted_peer import NODE_ID, build_service_assignment, make_version_value
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import reachable_directory, unmount_afterwards
from tests.harness.polling import poll_until
from tests.harness.security.attacker import RawSession, build_hello

pytestmark = [pytest.mark.needs_root, pytest.mark.threat("T-32")]

CANARY = b"canary-in-the-session-77c1"

# --- who reads -----------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    with running_cluster(agents=1) as cluster:
        cluster.create_secret("read-along", CANARY)
        cluster.create_service("red", 20_001, "read-along")
        yield cluster


@pytest.fixture(scope="module")
def node(cluster: RunningCluster) -> Credential:
    return Credential.load_from_node(cluster.agents[0].data_dir)


def test_messages_from_manager_to_agent_contain_no_plaintext_secret_value(
    cluster: RunningCluster, node: Credential
) -> None:
    session = RawSession(cluster.managers[0], node)
    session.hello()
    messages: list[wire.FromManager] = []
    while not (messages and isinstance(messages[-1], wire.Snapshot)):
        message = session.receive()
        assert message is not None
        messages.append(message)
    session.close()
    stream = b"".join(map(wire.encode, messages))
    assert b"read-along" in stream  # the way of looking works: the manifest names it
    assert CANARY not in stream
    assert list(session.decrypt_values(messages).values()) == [CANARY]


def test_manager_refuses_an_agent_session_that_offers_no_valid_encryption_key(
    cluster: RunningCluster, node: Credential
) -> None:
    for keys in ((), (EnvelopeKey("plain", b""),), (EnvelopeKey("x25519", b"short"),)):
        session = RawSession(cluster.managers[0], node)
        session.send(build_hello(envelope_keys=keys))
        (refusal,) = session.receive_until_closed()
        assert isinstance(refusal, wire.Refusal)
        assert refusal.code == "invalid_request"
        assert "envelope key" in refusal.message


# --- who replays ---------------------------------------------------------------------------------

Tampering = Callable[["TamperingManager", int, wire.Values], wire.Values]


class TamperingManager(TlsPeer):
    """A fake manager that lets a test alter encrypted secret values before they are sent."""

    def __init__(self, bend: Tampering) -> None:
        super().__init__(build_service_assignment("red", ("a", 1), ("b", 1), uid=61_001))
        self.bend = bend
        self.offered: dict[int, tuple[EnvelopeKey, ...]] = {}

    def receive(self, link: int, message: wire.FromAgent) -> list[wire.FromManager]:
        if isinstance(message, wire.Hello):
            self.offered[link] = message.envelope_keys
        return super().receive(link, message)

    def _values(self, link: int, services: tuple[ServiceAssignment, ...]) -> wire.Values:
        return self.bend(self, link, super()._values(link, services))

    def seal_for(self, link: int, node_id: str, session_id: str) -> wire.Values:
        """Return a message with the secrets `a` and `b`, encrypted for the given node and session.

        `link` is the number of the agent connection whose public key is used.
        """
        keys = (VersionKey("a", 1), VersionKey("b", 1))
        recipient = Recipient.choose(self.offered[link], node_id, session_id)
        return recipient.seal([(k, SecretBytes(make_version_value(k))) for k in keys], Entropy())


def swap_ciphertexts(_manager: TamperingManager, _link: int, message: wire.Values) -> wire.Values:
    first, second = message.values
    swapped = (
        msgspec.structs.replace(first, sealed=second.sealed),
        msgspec.structs.replace(second, sealed=first.sealed),
    )
    return msgspec.structs.replace(message, values=swapped)


def swap_names(_manager: TamperingManager, _link: int, message: wire.Values) -> wire.Values:
    """Swap the ids of the two encrypted secret values in `message`, so that each is mislabelled."""
    first, second = message.values
    swapped = (
        msgspec.structs.replace(second, sealed=first.sealed),
        msgspec.structs.replace(first, sealed=second.sealed),
    )
    return msgspec.structs.replace(message, values=swapped)


def seal_for_another_node(
    manager: TamperingManager, link: int, _message: wire.Values
) -> wire.Values:
    return manager.seal_for(link, "node2", f"s{link}")


def seal_for_another_session(
    manager: TamperingManager, link: int, _message: wire.Values
) -> wire.Values:
    return manager.seal_for(link, NODE_ID, f"s{link + 1}")


def seal_correctly(manager: TamperingManager, link: int, _message: wire.Values) -> wire.Values:
    """Return untampered secret values, correctly encrypted for the agent's node and session."""
    return manager.seal_for(link, NODE_ID, f"s{link}")


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    with reachable_directory() as run_dir, unmount_afterwards(run_dir):
        yield AgentConfig(data_dir=tmp_path / "data", run_dir=run_dir)


@pytest.fixture
async def manager(bend: Tampering) -> AsyncIterator[TlsPeer]:
    async with serve_peer(TamperingManager(bend)) as running:
        yield running


@pytest.mark.parametrize(
    "bend",
    [swap_ciphertexts, swap_names, seal_for_another_node, seal_for_another_session, seal_correctly],
)
async def test_agent_rejects_secret_values_that_were_swapped_or_replayed_in_transit(
    config: AgentConfig, manager: TlsPeer, bend: Tampering
) -> None:
    enrol_agent(config, manager)
    async with run_agent(config):
        await poll_until(lambda: bool(manager.acks))
        (result,) = manager.acks[0].services
        path = config.mount_root / "red"
        if bend is seal_correctly:
            assert result.error == ""
            assert len(result.mounted) == 2
            assert (path / "a").read_bytes() == make_version_value(VersionKey("a", 1))
            return
        assert "not sealed for this node" in result.error
        assert result.mounted == ()
        assert not (path / "a").exists()
