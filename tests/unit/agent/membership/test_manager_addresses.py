"""A node reaches its manager at an address that is not the advertised one."""

import asyncio
from dataclasses import replace

import pytest

from strongroom.agent.membership.identity import DataDirectory
from strongroom.agent.membership.joining import join, renew_expired, update_address
from strongroom.agent.membership.manager_addresses import ReachedAddresses
from strongroom.agent.session.client import Connected, ManagerConnections
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol import fallback_addresses
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import ClusterAuthority
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer


@pytest.fixture(autouse=True)
def settings_file(tmp_path, monkeypatch):
    """Return a temporary path at which the agent looks for a manager's configuration file. If a
    test creates that file, the agent assumes that a manager runs on the same machine, and also
    tries the loopback address.
    """
    file = tmp_path / "manager.toml"
    monkeypatch.setattr(fallback_addresses, "MANAGER_PATHS", (str(file),))
    return file


@pytest.fixture
async def manager():
    async with serve_peer(TlsPeer()) as running:
        yield running


@pytest.fixture
def data(tmp_path, manager):
    """The data directory of a node that knows only an outdated address of its manager."""
    data = DataDirectory(tmp_path / "data")
    data.prepare()
    api, joining = f"127.0.0.9:{manager.port}", f"127.0.0.9:{manager.join_port}"
    data.save_identity(replace(manager.identity(), managers=(api,), join_addresses=(joining,)))
    return data


async def can_connect(data, given=()):
    async with asyncio.TaskGroup() as group:
        connections = ManagerConnections(
            data.fetch_identity(), data, given, Clock(), Entropy(), group, print
        )
        for _ in range(8):
            connections.open()
            if isinstance(await connections.events.get(), Connected):
                await connections.close_all()
                return True
    return False


@pytest.mark.parametrize("way", ["update", "repeated join", "last session", "loopback"])
async def test_agent_reaches_its_manager_at_a_fallback_address_if_the_advertised_one_fails(
    manager, data, entropy, settings_file, way
):
    assert not await can_connect(data)
    identity, before = data.fetch_identity(), (data.path / "identity.json").read_bytes()
    if way == "update":
        await asyncio.to_thread(update_address, [manager.join_address], data)
    elif way == "repeated join":
        token = JoinToken.new(identity.bundle.root_digest(), entropy)
        await asyncio.to_thread(join, [manager.join_address], token, identity.name, data)
    elif way == "last session":
        ReachedAddresses(data).save_served(manager.address, identity)
    else:
        settings_file.touch()
    assert (data.path / "identity.json").read_bytes() == before
    assert manager.joins == []
    assert await can_connect(data)
    assert not await can_connect(data, identity.managers), "--manager allows no other address"
    assert (await asyncio.to_thread(renew_expired, identity, data)).chain != identity.chain


@pytest.mark.threat("T-08")
@pytest.mark.parametrize("server", ["another cluster", "copied bundle", "node"])
async def test_agent_does_not_save_the_address_of_a_server_posing_as_a_manager(
    manager, data, server
):
    own, other = manager.authority, ClusterAuthority()
    shown = own.issue(Kind.NODE, "n2") if server == "node" else other.issue(Kind.MANAGER, "m1")
    impostor = TlsPeer(authority=other if server == "another cluster" else own)
    async with serve_peer(impostor, shown):
        with pytest.raises(PermissionDenied, match="check the address"):
            await asyncio.to_thread(update_address, [impostor.join_address], data)
    assert [file.name for file in data.path.iterdir()] == ["identity.json"]


async def test_fallback_address_is_forgotten_once_advertised_address_works(manager, data):
    reached, identity = ReachedAddresses(data), data.fetch_identity()
    reached.save_served(manager.address, identity)
    reached.save_served(identity.managers[0], identity)
    assert reached.load_fallbacks(identity) == ()


async def test_corrupt_join_address_file_is_ignored(data):
    (data.path / "join-address").write_bytes(b"\xff\0")
    assert ReachedAddresses(data).load_fallbacks(data.fetch_identity()) == ()
