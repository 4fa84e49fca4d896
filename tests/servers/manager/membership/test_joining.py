"""Joining a cluster: valid and malformed answers, wrong managers, repeated attempts."""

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
from tests.harness.components.serving import Receive, Scope, Send, serving
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.entropy import SeededEntropy
from tests.servers.manager.founded import config_in

CANARY = "canary-04c7"
ETCD = "3.5.16"
SECRETS = JoinSecrets(CANARY.encode(), b"certificate", b"key", "cluster")


class Elsewhere:
    """A manager that answers a join correctly, except for the fields in `changed`."""

    def __init__(self, authority: ClusterAuthority) -> None:
        self.authority = authority
        self.changed: dict[str, object] = {}
        self.status = 200
        self.identity = f"spiffe://{TRUST_DOMAIN}/manager/one"
        self.asked: list[str] = []
        self.headers: dict[bytes, bytes] = {}
        self.sealed = msgspec.msgpack.encode(SECRETS)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        self.asked.append(scope["path"])
        self.headers = dict(scope["headers"])
        body = (await receive()).get("body", b"")
        answer = self._reply(body) if scope["method"] == "POST" else self.authority.bundle()
        content = msgspec.json.encode(answer)
        headers = [(b"content-length", str(len(content)).encode())]
        status = self.status if scope["method"] == "POST" else 200
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": content})

    def _reply(self, body: bytes) -> dict[str, object]:
        asked: dict[str, Any] = msgspec.json.decode(body)
        key = msgspec.convert(asked["hpke_key"], bytes)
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
def answering(elsewhere: Elsewhere) -> Iterator[str]:
    """Yield the address of a server with a certificate of the managers' authority."""
    leaf = elsewhere.authority.forge([elsewhere.identity])
    context = server_context(leaf.chain_pem, leaf.key_pem, None)
    with serving(elsewhere, context) as running:
        yield running.endpoint


def ask(directory: Path, elsewhere: Elsewhere, seed: int) -> Admitted:
    """Request admission for a new manager."""
    return ask_with(Joiner(config_in(directory), SeededEntropy(seed), ETCD), elsewhere, seed)


def ask_with(joiner: Joiner, elsewhere: Elsewhere, seed: int) -> Admitted:
    """Request admission with the credentials of a seed."""
    with answering(elsewhere) as address:
        return joiner.ask(*credentials(elsewhere, seed), (address,))


def credentials(elsewhere: Elsewhere, seed: int) -> tuple[JoinToken, UnlockKey]:
    """Return the join token and the unlock key of a seed."""
    entropy = SeededEntropy(seed)
    digest = elsewhere.authority.bundle().root_digest()
    return JoinToken.new(digest, entropy), UnlockKey.generate(entropy)


def test_valid_answer_admits_the_manager(tmp_path: Path, seed: int) -> None:
    admitted = ask(tmp_path, Elsewhere(ClusterAuthority()), seed)
    assert admitted.contents.root_key.reveal() == CANARY.encode()


@pytest.mark.threat("T-08")
@pytest.mark.parametrize("identity", [f"{TRUST_DOMAIN}/node/one", "other.test/manager/one"])
def test_token_is_sent_only_to_managers_of_the_cluster(
    tmp_path: Path, seed: int, identity: str
) -> None:
    """The certificate is valid and for a server, but does not name a manager of this cluster."""
    elsewhere = Elsewhere(ClusterAuthority())
    elsewhere.identity = f"spiffe://{identity}"
    with pytest.raises(PermissionDenied):
        ask(tmp_path, elsewhere, seed)
    assert elsewhere.asked == ["/v1/ca"]


def test_join_names_the_version_of_the_managers_etcd(tmp_path: Path, seed: int) -> None:
    elsewhere = Elsewhere(ClusterAuthority())
    ask(tmp_path, elsewhere, seed)
    assert elsewhere.headers[b"x-strongroom-etcd"] == ETCD.encode()


class Behind(Joiner):
    """Its cluster never finds it caught up."""

    def become_voter(self, admitted: Admitted) -> None:
        raise Unavailable


async def test_join_ends_soon_if_etcd_ends_at_every_start(
    tmp_path: Path, seed: int, clock: ManualClock
) -> None:
    """So does `init`. A member that only needs time is waited for."""
    config = replace(config_in(tmp_path), etcd=broken_etcd(tmp_path))
    entropy = SeededEntropy(seed)
    admitted = ask_with(Behind(config, entropy, ETCD), Elsewhere(ClusterAuthority()), seed)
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
                Behind(config, entropy, ETCD), admitted, started, asyncio.Event()
            )
        with pytest.raises(Unavailable, match=r"ends at every start; .*/m1\.log"):
            await wait_for_engine(started)
    finally:
        await started.stop()


def broken_etcd(directory: Path) -> Path:
    """Return a program that has etcd's version and cannot start."""
    program = directory / "etcd"
    program.write_text('#!/bin/sh\n[ "$1" = --version ] && echo "etcd Version: 3.5.16"\n')
    program.chmod(0o700)
    return program


def test_joined_manager_is_told_to_unlock(tmp_path: Path, seed: int) -> None:
    elsewhere = Elsewhere(ClusterAuthority())
    joiner = Joiner(config_in(tmp_path), SeededEntropy(seed), ETCD)
    joiner.complete(ask_with(joiner, elsewhere, seed))
    with pytest.raises(PermissionDenied, match="strongroom unlock"):
        joiner.ask(*credentials(elsewhere, seed), ("127.0.0.1:1",))


@pytest.mark.parametrize("admitted", [False, True])
def test_manager_admitted_before_is_told_that_it_may_have_joined(
    tmp_path: Path, seed: int, admitted: bool
) -> None:
    """After the last step the cluster refuses the token, but the joining manager may have been
    killed before it recorded that it is complete."""
    elsewhere = Elsewhere(ClusterAuthority())
    joiner = Joiner(config_in(tmp_path), SeededEntropy(seed), ETCD)
    if admitted:
        ask_with(joiner, elsewhere, seed)
    elsewhere.status, elsewhere.changed = 403, {"code": "token_refused", "message": "no"}
    with pytest.raises(PermissionDenied) as refused:
        ask_with(joiner, elsewhere, seed)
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
def test_malformed_answer_names_the_release_as_the_cause(
    tmp_path: Path, seed: int, changed: dict[str, object]
) -> None:
    elsewhere = Elsewhere(ClusterAuthority())
    elsewhere.changed = changed
    with pytest.raises(MalformedMessage, match="install the release that the other"):
        ask(tmp_path, elsewhere, seed)


@pytest.mark.parametrize("sealed", [[CANARY], {"root_key": CANARY}, [CANARY, 1, 2, 3]])
def test_secrets_of_another_release_are_not_quoted(
    tmp_path: Path, seed: int, sealed: object
) -> None:
    elsewhere = Elsewhere(ClusterAuthority())
    elsewhere.sealed = msgspec.msgpack.encode(sealed)
    with pytest.raises(MalformedMessage, match="install the release that the other") as told:
        ask(tmp_path, elsewhere, seed)
    assert told.value.__suppress_context__
    assert CANARY not in str(told.value)


def test_secrets_for_another_key_are_not_opened(tmp_path: Path, seed: int) -> None:
    elsewhere = Elsewhere(ClusterAuthority())
    elsewhere.changed = {"sealed": "AAAA"}
    with pytest.raises(OpenFailed):
        ask(tmp_path, elsewhere, seed)
