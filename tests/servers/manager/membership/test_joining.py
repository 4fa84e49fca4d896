"""A manager joins a cluster: valid and malformed responses, impostors, and repeated attempts."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from strongroom.cluster.manager.membership.admission import JOIN_PURPOSE, JoinSecrets
from strongroom.cluster.manager.membership.joining import Admitted, Joiner, wait_for_promotion
from strongroom.cluster.manager.storage.engine_start import start_engine, wait_for_engine
from strongroom.cluster.pki.ca import new_engine_authority
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.pki.tls import server_context
from strongroom.cluster.protocol.errors import (
    MalformedMessage,
    OpenFailed,
    PermissionDenied,
    Unavailable,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.aead import hpke_seal
from strongroom.cluster.seal.unlock import UnlockKey
from tests.harness.components.authority import TRUST_DOMAIN, ClusterAuthority
from tests.harness.components.serving import Receive, Scope, Send, run_listener
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.entropy import SeededEntropy
from tests.servers.manager.initialised_cluster import create_config

CANARY = "canary-04c7"
ETCD = "3.5.16"
SECRETS = JoinSecrets(CANARY.encode(), b"certificate", b"key", "cluster")


class FakeManager:
    """A fake manager whose join response is valid, except for the fields in `changed`."""

    def __init__(self, authority: ClusterAuthority) -> None:
        self.authority = authority
        self.changed: dict[str, object] = {}
        self.status = 200
        self.identity = f"spiffe://{TRUST_DOMAIN}/manager/one"
        self.paths: list[str] = []
        self.headers: dict[bytes, bytes] = {}
        self.sealed = msgspec.msgpack.encode(SECRETS)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        self.paths.append(scope["path"])
        self.headers = dict(scope["headers"])
        body = (await receive()).get("body", b"")
        response = self._reply(body) if scope["method"] == "POST" else self.authority.bundle()
        content = msgspec.json.encode(response)
        headers = [(b"content-length", str(len(content)).encode())]
        status = self.status if scope["method"] == "POST" else 200
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": content})

    def _reply(self, body: bytes) -> dict[str, object]:
        request: dict[str, Any] = msgspec.json.decode(body)
        key = msgspec.convert(request["hpke_key"], bytes)
        sealed = hpke_seal(key, JOIN_PURPOSE, key, SecretBytes(self.sealed))
        fits = {
            "manager_id": "m" * 26,
            "trust_domain": TRUST_DOMAIN,
            "sealed": sealed,
            "certificate_chain": self.authority.control_der,
            "managers": ["127.0.0.1:7443"],
        }
        return {**fits, **self.changed}


@contextmanager
def serve_manager(manager: FakeManager) -> Iterator[str]:
    """Serve the fake manager over TLS, and yield its address."""
    leaf = manager.authority.forge([manager.identity])
    context = server_context(leaf.chain_pem, leaf.key_pem, None)
    with run_listener(manager, context) as running:
        yield running.endpoint


def request_join(directory: Path, manager: FakeManager, seed: int) -> Admitted:
    """Ask the fake `manager` to let a new manager join its cluster, and return the result. The new
    manager keeps its files in `directory`.
    """
    return request_join_with(
        Joiner(create_config(directory), SeededEntropy(seed), ETCD), manager, seed
    )


def request_join_with(joiner: Joiner, manager: FakeManager, seed: int) -> Admitted:
    """Make the new manager `joiner` send a join request to the fake `manager`, and return the
    result. The join token and unlock key are derived from `seed`.
    """
    with serve_manager(manager) as address:
        return joiner.ask(*generate_credentials(manager, seed), (address,))


def generate_credentials(manager: FakeManager, seed: int) -> tuple[JoinToken, UnlockKey]:
    """Generate a join token and an unlock key from `seed`."""
    entropy = SeededEntropy(seed)
    digest = manager.authority.bundle().root_digest()
    return JoinToken.new(digest, entropy), UnlockKey.generate(entropy)


def test_valid_join_response_delivers_root_key(tmp_path: Path, seed: int) -> None:
    admitted = request_join(tmp_path, FakeManager(ClusterAuthority()), seed)
    assert admitted.contents.root_key.reveal() == CANARY.encode()


@pytest.mark.threat("T-08")
@pytest.mark.parametrize("identity", [f"{TRUST_DOMAIN}/node/one", "other.test/manager/one"])
def test_join_token_is_sent_only_to_managers_of_the_cluster(
    tmp_path: Path, seed: int, identity: str
) -> None:
    """An impostor must not get the join token by presenting a valid server certificate that belongs
    to no manager of this cluster.
    """
    manager = FakeManager(ClusterAuthority())
    manager.identity = f"spiffe://{identity}"
    with pytest.raises(PermissionDenied):
        request_join(tmp_path, manager, seed)
    assert manager.paths == ["/v1/ca"]


def test_join_request_carries_etcd_version(tmp_path: Path, seed: int) -> None:
    manager = FakeManager(ClusterAuthority())
    request_join(tmp_path, manager, seed)
    assert manager.headers[b"x-strongroom-etcd"] == ETCD.encode()


class LaggingJoiner(Joiner):
    """A joining manager whose promotion to voter always fails, as if it never caught up."""

    def become_voter(self, admitted: Admitted) -> None:
        raise Unavailable


async def test_join_and_init_fail_early_if_etcd_keeps_crashing(
    tmp_path: Path, seed: int, clock: ManualClock
) -> None:
    """`join` and `init` keep waiting for a slow etcd, so they must tell a crashing etcd from a slow
    one.
    """
    config = replace(create_config(tmp_path), etcd=write_broken_etcd(tmp_path))
    entropy = SeededEntropy(seed)
    admitted = request_join_with(
        LaggingJoiner(config, entropy, ETCD), FakeManager(ClusterAuthority()), seed
    )
    engine_ca = new_engine_authority(clock, entropy).to_der()
    contents = replace(
        admitted.contents,
        engine_ca_certificate=engine_ca[0],
        engine_ca_key=engine_ca[1],
    )
    started = await start_engine(config, "etcd", contents, clock, entropy)
    try:
        with pytest.raises(Unavailable, match=r"ends at every start; .*/m1\.log"):
            await wait_for_promotion(
                LaggingJoiner(config, entropy, ETCD), admitted, started, asyncio.Event()
            )
        with pytest.raises(Unavailable, match=r"ends at every start; .*/m1\.log"):
            await wait_for_engine(started)
    finally:
        await started.stop()


def write_broken_etcd(directory: Path) -> Path:
    """Write a fake etcd that prints its version but fails to start; return its path."""
    program = directory / "etcd"
    program.write_text('#!/bin/sh\n[ "$1" = --version ] && echo "etcd Version: 3.5.16"\n')
    program.chmod(0o700)
    return program


def test_repeating_a_completed_join_suggests_the_unlock_command(tmp_path: Path, seed: int) -> None:
    manager = FakeManager(ClusterAuthority())
    joiner = Joiner(create_config(tmp_path), SeededEntropy(seed), ETCD)
    joiner.complete(request_join_with(joiner, manager, seed))
    with pytest.raises(PermissionDenied, match="strongroom unlock"):
        joiner.ask(*generate_credentials(manager, seed), ("127.0.0.1:1",))


@pytest.mark.parametrize("admitted", [False, True])
def test_refused_join_suggests_the_unlock_command_only_if_the_manager_had_already_joined(
    tmp_path: Path, seed: int, admitted: bool
) -> None:
    """If a manager is killed just after joining, the operator may repeat the join, which fails
    because the token is already used. Such a manager only needs `strongroom unlock`. That advice
    would be wrong for a manager that never joined.
    """
    manager = FakeManager(ClusterAuthority())
    joiner = Joiner(create_config(tmp_path), SeededEntropy(seed), ETCD)
    if admitted:
        request_join_with(joiner, manager, seed)
    manager.status, manager.changed = 403, {"code": "token_refused", "message": "no"}
    with pytest.raises(PermissionDenied) as refused:
        request_join_with(joiner, manager, seed)
    assert ("strongroom unlock" in refused.value.message) is admitted
    assert joiner.config.seal_file.exists() is admitted


@pytest.mark.parametrize(
    "changed",
    [
        {"manager_id": None},
        {"managers": "127.0.0.1:7443"},
        {"sealed": "%%%"},
        {"certificate_chain": ["AAAA"]},
        {"certificate_chain": [{"of": "another release"}]},
    ],
)
def test_error_for_a_malformed_join_response_advises_running_the_same_release(
    tmp_path: Path, seed: int, changed: dict[str, object]
) -> None:
    manager = FakeManager(ClusterAuthority())
    manager.changed = changed
    with pytest.raises(MalformedMessage, match="install the release that the other"):
        request_join(tmp_path, manager, seed)


@pytest.mark.parametrize("sealed", [[CANARY], {"root_key": CANARY}, [CANARY, 1, 2, 3]])
def test_error_for_malformed_join_secrets_does_not_quote_them(
    tmp_path: Path, seed: int, sealed: object
) -> None:
    manager = FakeManager(ClusterAuthority())
    manager.sealed = msgspec.msgpack.encode(sealed)
    with pytest.raises(MalformedMessage, match="install the release that the other") as refusal:
        request_join(tmp_path, manager, seed)
    assert refusal.value.__suppress_context__
    assert CANARY not in str(refusal.value)


def test_join_fails_if_the_join_response_cannot_be_decrypted(tmp_path: Path, seed: int) -> None:
    manager = FakeManager(ClusterAuthority())
    manager.changed = {"sealed": "AAAA"}
    with pytest.raises(OpenFailed):
        request_join(tmp_path, manager, seed)
