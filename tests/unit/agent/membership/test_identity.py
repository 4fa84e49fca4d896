"""Tests the node's data directory, joining, and rejoining after expiry, over real TLS."""

import asyncio
import stat
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.agent.membership.identity import DataDirectory
from strongroom.agent.membership.joining import join, renew_expired
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    IntegrityError,
    InvalidRequest,
    PermissionDenied,
    Unavailable,
)
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.protocol.wire import RevisionPair
from tests.harness.components.authority import ClusterAuthority
from tests.harness.fakes.entropy import SeededEntropy
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer


@pytest.fixture
def data(tmp_path: Path) -> DataDirectory:
    return DataDirectory(tmp_path / "data")


@pytest.fixture
async def manager() -> AsyncIterator[TlsPeer]:
    async with serve_peer(TlsPeer()) as running:
        yield running


def create_token(manager: TlsPeer, entropy: SeededEntropy) -> JoinToken:
    return JoinToken.new(manager.authority.bundle().root_digest(), entropy)


async def test_join_gives_the_node_an_identity(
    manager: TlsPeer, data: DataDirectory, entropy: SeededEntropy
) -> None:
    token = create_token(manager, entropy)
    identity = await asyncio.to_thread(join, [manager.join_address], token, "node-one", data)
    assert str(identity.id) == "spiffe://lab.test/node/node1"
    assert data.fetch_identity().chain == identity.chain
    (request,) = manager.joins
    assert request["token"] == token.format()
    assert request["name"] == "node-one"


async def test_joining_the_same_cluster_again_changes_nothing(
    manager: TlsPeer, data: DataDirectory, entropy: SeededEntropy
) -> None:
    token = create_token(manager, entropy)
    first = await asyncio.to_thread(join, [manager.join_address], token, "node-one", data)
    again = await asyncio.to_thread(join, [manager.join_address], token, "node-one", data)
    assert again.chain == first.chain
    assert len(manager.joins) == 1


async def test_retried_join_reuses_the_private_key_of_the_first_attempt(
    manager: TlsPeer, data: DataDirectory, entropy: SeededEntropy
) -> None:
    data.prepare()
    before = data.pending_request()
    token = create_token(manager, entropy)
    await asyncio.to_thread(join, [manager.join_address], token, "node-one", data)
    assert DataDirectory(data.path).fetch_identity().key.private_numbers() == (
        before.key.private_numbers()
    )


async def test_join_token_is_not_sent_to_a_cluster_that_did_not_create_it(
    manager: TlsPeer, data: DataDirectory, entropy: SeededEntropy
) -> None:
    """A join token contains the digest of its cluster's root CA certificate. A node compares that
    digest with the server's root certificate first, because otherwise an impostor could collect the
    token.
    """
    token = JoinToken.new("00" * 32, entropy)
    with pytest.raises(PermissionDenied, match="root certificate"):
        await asyncio.to_thread(join, [manager.join_address], token, "node-one", data)
    assert manager.joins == []


async def test_node_posing_as_a_manager_is_not_sent_the_token(
    data: DataDirectory, entropy: SeededEntropy
) -> None:
    manager = TlsPeer()
    impostor = manager.authority.forge(["spiffe://lab.test/node/n2"])
    async with serve_peer(manager, impostor):
        token = create_token(manager, entropy)
        with pytest.raises(PermissionDenied, match="not a manager"):
            await asyncio.to_thread(join, [manager.join_address], token, "node-one", data)
    assert manager.joins == []


async def test_join_is_refused_if_node_belongs_to_another_cluster(
    manager: TlsPeer, data: DataDirectory, entropy: SeededEntropy
) -> None:
    other = TlsPeer(authority=ClusterAuthority("other.test"))
    data.prepare()
    data.save_identity(other.identity())
    token = create_token(manager, entropy)
    with pytest.raises(AlreadyExists, match=r"other\.test"):
        await asyncio.to_thread(join, [manager.join_address], token, "node-one", data)


async def test_renewing_an_expired_certificate_keeps_the_node_id_and_replaces_the_private_key(
    manager: TlsPeer, data: DataDirectory
) -> None:
    data.prepare()
    old = manager.identity()
    renewed = await asyncio.to_thread(renew_expired, old, data)
    assert renewed.id == old.id
    assert renewed.key.private_numbers() != old.key.private_numbers()
    assert data.fetch_identity().chain == renewed.chain


async def test_join_raises_unavailable_if_no_manager_is_reachable(
    data: DataDirectory, entropy: SeededEntropy
) -> None:
    token = JoinToken.new("00" * 32, entropy)
    with pytest.raises(Unavailable):
        await asyncio.to_thread(join, ["127.0.0.1:1"], token, "node-one", data)


async def test_certificate_for_another_key_or_node_or_cluster_is_refused(
    manager: TlsPeer, data: DataDirectory
) -> None:
    identity, other = manager.identity(), manager.identity()
    foreign = TlsPeer()
    posing = manager.authority.issue(Kind.NODE, "another")
    data.prepare()
    request = data.pending_request()
    bundle = identity.bundle
    renewed = identity.with_certificate(request.key, manager.issue(request.csr), bundle)
    assert renewed.id == identity.id
    with pytest.raises(PermissionDenied, match="this node's key"):
        identity.with_certificate(request.key, other.chain, bundle)
    with pytest.raises(PermissionDenied, match="not from this cluster"):
        identity.with_certificate(request.key, foreign.issue(request.csr), bundle)
    with pytest.raises(PermissionDenied, match="not from this cluster"):
        identity.with_certificate(
            request.key, foreign.issue(request.csr), foreign.authority.bundle()
        )
    with pytest.raises(PermissionDenied, match="this node's key"):
        identity.with_certificate(request.key, (posing.der,), bundle)


def test_highest_seen_revision_and_pending_certificate_request_survive_a_restart(
    data: DataDirectory,
):
    data.prepare()
    assert data.load_highest() is None
    data.save_highest(RevisionPair(3, "life", 17))
    request = data.pending_request()
    again = DataDirectory(data.path)
    assert again.load_highest() == RevisionPair(3, "life", 17)
    assert again.pending_request().csr == request.csr
    again.remove_pending_request()
    assert again.pending_request().csr != request.csr


def test_data_directory_must_be_accessible_only_to_agent(data: DataDirectory) -> None:
    data.prepare()
    data.pending_request()
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in data.path.iterdir()}
    assert modes == {"pending-request.json": 0o600}
    data.path.chmod(0o750)
    with pytest.raises(InvalidRequest, match="0700"):
        data.prepare()


def test_corrupt_revision_file_raises_integrity_error(data: DataDirectory) -> None:
    data.prepare()
    (data.path / "highest-revision.json").write_bytes(b'[3,"life"')
    with pytest.raises(IntegrityError):
        data.load_highest()


async def test_private_key_is_not_in_identity_repr(manager: TlsPeer) -> None:
    identity = manager.identity()
    secret = str(identity.key.private_numbers().private_value)
    assert secret not in repr(identity)
    assert repr(identity.key) not in repr(identity)
    assert "PRIVATE KEY" not in repr(replace(identity, name="x"))
