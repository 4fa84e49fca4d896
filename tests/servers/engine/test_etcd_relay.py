"""The local proxy through which etcd reaches members whose addresses have changed."""

import asyncio
import http.client
import ssl
from contextlib import closing

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from strongroom.cluster.config import Config
from strongroom.cluster.engine.etcd_peer import parse_view
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.storage import engine_start
from strongroom.cluster.pki.ca import new_engine_authority
from strongroom.cluster.pki.tls import server_context
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import SealFileContents
from tests.harness.servers.etcd_cluster import find_free_address, require_etcd


@pytest.fixture
async def start(tmp_path_factory):
    """A function that starts or restarts an etcd member. All members share one CA."""
    directory, authority = tmp_path_factory.mktemp("r"), new_engine_authority(Clock(), Entropy())
    key = authority.key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    contents = SealFileContents(
        root_key=SecretBytes(b""),
        engine_ca_certificate=authority.certificate.public_bytes(Encoding.DER),
        engine_ca_key=SecretBytes(key),
        tls_certificate_chain=b"",
        tls_key=SecretBytes(b""),
        manager_id="id",
        trust_domain="lab.test",
        cluster_id="c1",
    )
    running = {}

    async def start(name, address, *peers):
        if name in running:
            await running.pop(name).stop()
        base, listen = directory / name, Address.parse(address, 0)
        config = Config(
            name,
            listen.host,
            base,
            base / "run",
            peer_listen=listen,
            peers=peers,
            etcd=require_etcd(),
        )
        running[name] = await engine_start.start_engine(
            config, "etcd", contents, Clock(), Entropy()
        )
        await engine_start.wait_for_engine(running[name])
        return running[name].member.settings

    yield start
    for started in running.values():
        await started.stop()


async def fetch_names(settings, address, *, has_certificate=True):
    """Ask the etcd at `address` for the names of its cluster's members, and return them.

    The request goes through the HTTPS proxy of the etcd member that `settings` describes. The list
    is empty if the connection fails.
    """
    context = ssl.create_default_context(cafile=settings.peer_ca_pem)
    if has_certificate:
        context.load_cert_chain(settings.peer_pem)
    relay = settings.proxy_variables["HTTPS_PROXY"].removeprefix("http://")

    def fetch():
        with closing(http.client.HTTPSConnection(relay, timeout=30, context=context)) as connection:
            connection.set_tunnel(address)
            try:
                connection.request("GET", "/members")
                return list(parse_view(connection.getresponse().read()).names.values())
            except OSError:
                return []

    return await asyncio.to_thread(fetch)


async def test_relay_reaches_a_moved_etcd_member_even_if_its_old_address_was_reused(
    start,
):
    old, new = find_free_address(), find_free_address()
    await start("m1", old)
    moved = await start("m1", new, old, new)
    await start("m2", old)
    assert await fetch_names(moved, old) == ["m1"]
    assert moved.proxy_variables["NO_PROXY"] == new
    assert await fetch_names(moved, new) == [], "only recorded addresses are relayed"


@pytest.mark.threat("T-199")
@pytest.mark.control("T-199", without="cluster/pki/tls.py::server_context")
async def test_a_local_user_does_not_reach_etcd_through_the_relay(start, monkeypatch):
    old, new = find_free_address(), find_free_address()
    await start("m1", old)
    moved = await start("m1", new, new)
    assert await fetch_names(moved, old) == ["m1"]
    assert await fetch_names(moved, old, has_certificate=False) == []

    def accept_anybody(chain, key, _authorities):
        return server_context(chain, key, None)

    monkeypatch.setattr(engine_start, "server_context", accept_anybody)
    assert await fetch_names(await start("m1", new, new), old, has_certificate=False) == ["m1"]
