"""A joining manager must have the unlock key, and only it can decrypt the keys that it is sent."""

import base64
import hashlib
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import cast

import msgspec
import pytest

from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.engine.etcd import EtcdEngine
from strongroom.cluster.manager.membership.admission import (
    JOIN_PURPOSE,
    JoinSecrets,
    NoAdmission,
)
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.api.enrolment import ManagerJoinRequest
from strongroom.cluster.protocol.errors import (
    Conflict,
    OpenFailed,
    PermissionDenied,
    TokenRefused,
    WrongEngine,
)
from strongroom.cluster.seal.aead import hpke_keypair, hpke_open
from strongroom.cluster.seal.unlock import UnlockKey, unlock_verifier
from tests.harness.fakes.clock import ManualClock
from tests.servers.manager.admitting import build_admin, build_admission, build_join_request
from tests.servers.manager.initialised_cluster import (
    EngineReportingEtcd,
    InitialisedCluster,
    initialise_cluster,
)


@pytest.fixture
async def cluster(
    tmp_path: Path, clock: ManualClock, seed: int
) -> AsyncIterator[InitialisedCluster]:
    async with initialise_cluster(tmp_path, clock, seed) as cluster:
        yield cluster


def replace_fields(request: ManagerJoinRequest, **fields: bytes) -> ManagerJoinRequest:
    return ManagerJoinRequest(**vars(request) | fields)


@pytest.mark.threat("T-23")
async def test_secrets_in_a_join_reply_decrypt_only_with_the_joining_managers_key(
    cluster: InitialisedCluster,
) -> None:
    pair = hpke_keypair()
    reply = await build_admission(cluster).admit(
        await build_join_request(cluster, pair.public_key), "127.0.0.2"
    )
    sealed = base64.b64decode(str(reply["sealed"]))
    opened = hpke_open(pair.private_key, JOIN_PURPOSE, pair.public_key, sealed)
    secrets = msgspec.msgpack.decode(opened.reveal(), type=JoinSecrets)
    root_key = cluster.founding.contents.root_key.reveal()
    assert secrets.root_key == root_key
    assert root_key not in sealed
    assert base64.b64encode(root_key) not in msgspec.json.encode(reply)
    other = hpke_keypair()
    with pytest.raises(OpenFailed):
        hpke_open(other.private_key, JOIN_PURPOSE, other.public_key, sealed)


@pytest.mark.control("T-23", without="cluster/seal/aead.py::hpke_seal")
async def test_join_reply_would_expose_the_root_key_if_it_were_not_encrypted(
    cluster: InitialisedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    root_key = cluster.founding.contents.root_key.reveal()

    async def replied(number: int) -> bytes:
        request = replace_fields(
            await build_join_request(cluster, hpke_keypair().public_key),
            name=f"m{number}",
            api_address=f"127.0.0.{number}:7443",
            join_address=f"127.0.0.{number}:7444",
            peer_address=f"127.0.0.{number}:7445",
        )
        reply = await build_admission(cluster).admit(request, "127.0.0.2")
        return base64.b64decode(str(reply["sealed"]))

    assert root_key not in await replied(2)
    monkeypatch.setattr(
        "strongroom.cluster.manager.membership.admission.hpke_seal", lambda *args: args[-1].reveal()
    )
    assert root_key in await replied(3)


@pytest.mark.threat("T-23")
async def test_reply_to_a_replayed_join_request_is_encrypted_for_the_original_sender(
    cluster: InitialisedCluster,
) -> None:
    request = await build_join_request(cluster, hpke_keypair().public_key)
    first = await build_admission(cluster).admit(request, "127.0.0.2")
    assert await build_admission(cluster).admit(request, "127.0.0.2") == first
    thief = replace_fields(request, hpke_key=hpke_keypair().public_key)
    assert await build_admission(cluster).admit(thief, "127.0.0.2") == first, (
        "sealed to the first key"
    )
    thief = replace_fields(thief, csr=make_csr(new_key()))
    with pytest.raises(TokenRefused):
        await build_admission(cluster).admit(thief, "127.0.0.2")


async def test_joining_with_a_wrong_unlock_key_fails_without_using_up_the_join_token(
    cluster: InitialisedCluster,
) -> None:
    pair = hpke_keypair()
    request = await build_join_request(
        cluster, pair.public_key, UnlockKey.generate(cluster.entropy)
    )
    with pytest.raises(PermissionDenied, match="unlock key"):
        await build_admission(cluster).admit(request, "127.0.0.2")
    verifier = unlock_verifier(cluster.unlock_key)
    right = replace_fields(request, unlock_verifier=verifier)
    assert (await build_admission(cluster).admit(right, "127.0.0.2"))["sealed"]


async def test_manager_with_an_older_etcd_is_refused_before_its_join_token_is_used_up(
    cluster: InitialisedCluster,
) -> None:
    """If the join were accepted, the older etcd would crash at every start, and the single-use join
    token would be wasted.
    """
    engine = cast("EtcdEngine", EngineReportingEtcd(cluster.started.engine, "3.5.16"))
    admits = replace(build_admission(cluster), engine=engine)
    request = await build_join_request(cluster, hpke_keypair().public_key)
    with pytest.raises(Conflict, match=r"older than this cluster's \(3\.5\.16\)"):
        await admits.admit(request, "127.0.0.2", etcd="3.4.23")
    assert (await admits.admit(request, "127.0.0.2", etcd="3.5.6"))["sealed"]


async def test_only_managers_may_promote_etcd_member(cluster: InitialisedCluster) -> None:
    for principal in (build_admin(cluster), Principal(None, "anonymous@x", Role.ANONYMOUS)):
        with pytest.raises(PermissionDenied):
            await build_admission(cluster).promote(principal)


async def test_second_manager_cannot_join_a_cluster_that_uses_sqlite(cluster: InitialisedCluster):
    alone, principal = NoAdmission(), build_admin(cluster)
    request = await build_join_request(cluster, hashlib.sha256(b"").digest())
    for refused in (alone.admit(request, "127.0.0.2"), alone.promote(principal)):
        with pytest.raises(WrongEngine, match="store migrate --to etcd"):
            await refused


def test_secrets_of_a_join_reply_are_redacted_when_printed() -> None:
    secrets = JoinSecrets(b"root-key-canary", b"", b"engine-key-canary", "c")
    assert "canary" not in repr(secrets)
