"""A running agent moves to a cluster with another root CA and address, and its files stay."""

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import msgspec
import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.membership.identity import DataDirectory
from strongroom.agent.membership.joining import return_addresses
from strongroom.agent.membership.trust import TrustHandover
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.wire import RevisionPair
from tests.harness.components.authority import ClusterAuthority
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import reachable_directory, unmount_afterwards
from tests.harness.polling import poll_until


class TrustingManager(TlsPeer):
    """A fake manager whose `/v1/trust` response also has an `incarnation` field, which tests can
    set. In a real cluster, that field changes whenever the store is restored from a backup.
    """

    incarnation = (1, "first")

    def _http(self, method: str, path: str, body: bytes) -> bytes:
        reply = msgspec.json.decode(super()._http(method, path, body))
        more = {"incarnation": self.incarnation} if path == "/v1/trust" else {}
        return msgspec.json.encode({**reply, **more})


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    with reachable_directory() as run_dir, unmount_afterwards(run_dir):
        yield AgentConfig(data_dir=tmp_path / "data", run_dir=run_dir)


async def request_trust(data: DataDirectory, manager: TlsPeer, root_of: TlsPeer):
    token = JoinToken.new(root_of.authority.bundle().root_digest(), Entropy())
    return await asyncio.to_thread(TrustHandover(data).request, token, [manager.join_address])


@pytest.mark.needs_root
async def test_running_agent_keeps_its_mounted_secrets_when_it_moves_to_another_cluster(config):
    data, red = DataDirectory(config.data_dir), build_service_assignment("red", ("a", 1), uid=61001)
    file = config.mount_root / "red" / "a"
    async with serve_peer(TrustingManager(red)) as old, serve_peer(TrustingManager(red)) as new:
        enrol_agent(config, old)
        async with run_agent(config):
            await poll_until(lambda: bool(old.acks))
            before, highest = file.stat(), data.load_highest()
            new.incarnation = (highest.counter, highest.unique)
            await request_trust(data, new, new)
            await poll_until(lambda: bool(new.acks))
            assert file.stat().st_dev == before.st_dev
            assert file.stat().st_ino == before.st_ino
    stored = data.fetch_identity()
    assert stored.bundle == new.authority.bundle()
    assert stored.managers == (new.address,)
    assert [path.name for path in data.path.rglob("*request*")] == []


async def test_rejoining_with_a_trust_token_resets_an_implausibly_high_revision_number(
    tmp_path: Path,
):
    data = DataDirectory(tmp_path / "data")
    data.prepare()
    async with serve_peer(TrustingManager()) as manager:
        data.save_identity(manager.identity())
        for seen, kept in (
            (RevisionPair(1, "first", 9), RevisionPair(1, "first", 9)),
            (RevisionPair(2**60, "thief", 9), RevisionPair(0, "thief", 0)),
        ):
            data.save_highest(seen)
            identity = await request_trust(data, manager, manager)
            assert TrustHandover(data).install().chain == identity.chain
            assert data.load_highest() == kept


@pytest.mark.threat("T-131")
async def test_trust_token_is_not_sent_to_a_cluster_that_did_not_create_it(tmp_path: Path) -> None:
    data = DataDirectory(tmp_path / "data")
    data.prepare()
    async with (
        serve_peer(TrustingManager()) as own,
        serve_peer(TrustingManager(authority=ClusterAuthority("other.test"))) as other,
    ):
        data.save_identity(own.identity())
        with pytest.raises(PermissionDenied, match="root certificate"):
            await request_trust(data, other, own)
        with pytest.raises(PermissionDenied, match=r"belongs to lab\.test"):
            await request_trust(data, other, other)
    assert other.joins == []
    assert TrustHandover(data).install() is None


def test_node_with_expired_certificate_tries_its_configured_manager_before_saved_addresses():
    identity = replace(
        TrustingManager().identity(), managers=("old:8443",), join_addresses=("old:8450",)
    )
    assert return_addresses(identity, ()) == ("old:8450",)
    assert return_addresses(identity, ("old:8443",)) == ("old:8450",)
    moved = ("[::1]:9450", "[::1]:8450", "[::1]:7444", "old:8450")
    assert return_addresses(identity, ("[::1]:9443",)) == moved


@pytest.mark.needs_root
async def test_agent_renews_an_expired_certificate_at_the_manager_address_in_its_config(config):
    async with serve_peer(TrustingManager()) as manager:
        # The old manager had the same ports on another host.
        identity, data = manager.identity(), DataDirectory(config.data_dir)
        old = [address.replace("127.0.0.1", "127.0.0.2") for address in identity.managers]
        old_join = [
            address.replace("127.0.0.1", "127.0.0.2") for address in identity.join_addresses
        ]
        data.prepare()
        data.save_identity(replace(identity, managers=(*old,), join_addresses=(*old_join,)))
        clock = ManualClock(identity.validity[1] + timedelta(seconds=1))
        async with run_agent(replace(config, managers=(manager.address,)), clock):
            await poll_until(lambda: data.fetch_identity().chain != identity.chain)
    assert data.fetch_identity().join_addresses == (manager.join_address,)
