"""Attacks on joining a cluster: invalid tokens, false managers, and theft of the root key."""

import base64
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from strongroom.cluster.host.system import Entropy
from strongroom.cluster.manager.membership.admission import JOIN_PURPOSE, JoinSecrets
from strongroom.cluster.pki.csr import key_to_pem, make_csr, new_key
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.pki.tls import server_context
from strongroom.cluster.protocol.errors import OpenFailed
from strongroom.cluster.protocol.identity import Kind as IdentityKind
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.aead import HpkeKeyPair, hpke_keypair, hpke_open
from strongroom.cluster.seal.unlock import UnlockKey, unlock_verifier
from tests.harness.clusters.running import (
    SCRIPTS,
    ApiResponse,
    RunningCluster,
    parse_credential,
    running_cluster,
)
from tests.harness.components.authority import ClusterAuthority
from tests.harness.components.serving import Receive, Scope, Send, run_listener
from tests.harness.security.attacker import Insider, call_join_listener


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    with running_cluster(engine="etcd") as cluster:
        yield cluster


def create_token(cluster: RunningCluster, role: str, **fields: object) -> str:
    return str(cluster.ok("POST", "/v1/tokens", {"role": role, **fields})["token"])


def build_csr() -> str:
    return base64.b64encode(make_csr(new_key())).decode()


def request_join(
    cluster: RunningCluster, token: str, name: str, path: str = "/v1/join"
) -> ApiResponse:
    body = {"token": token, "csr": build_csr(), **({"name": name} if path == "/v1/join" else {})}
    return call_join_listener(cluster, cluster.managers[0], "POST", path, body)


@pytest.mark.threat("T-11")
def test_all_kinds_of_invalid_join_token_get_same_refusal(cluster: RunningCluster) -> None:
    spent = create_token(cluster, "worker")
    assert request_join(cluster, spent, "first").status == 200
    removed = create_token(cluster, "worker")
    cluster.ok("DELETE", f"/v1/tokens/{JoinToken.parse(removed).token_id}")
    own = JoinToken.parse(create_token(cluster, "worker"))
    foreign = JoinToken(ClusterAuthority().bundle().root_digest(), own.token_id, own.secret)
    guessed = JoinToken(own.root_digest, own.token_id, SecretBytes(bytes(32)))
    unknown = JoinToken.new(own.root_digest, Entropy())
    refused = [
        request_join(cluster, token, "second")
        for token in (
            spent,
            removed,
            create_token(cluster, "manager"),
            create_token(cluster, "worker", name="third"),
            create_token(cluster, "worker", networks=["10.0.0.0/8"]),
            foreign.format(),
            guessed.format(),
            unknown.format(),
        )
    ]
    assert {(response.status, json.dumps(response.body)) for response in refused} == {
        (403, json.dumps(refused[0].body))
    }
    assert refused[0].body["code"] == "token_refused"
    assert request_join(cluster, own.format(), "second").status == 200


@pytest.mark.threat("T-11")
def test_expired_join_token_is_refused(cluster: RunningCluster) -> None:
    token = create_token(cluster, "worker", ttl_s=0.001)
    response = request_join(cluster, token, "late")
    assert response.status == 403
    assert response.body["code"] == "token_refused"
    assert request_join(cluster, create_token(cluster, "worker", ttl_s=60), "late").status == 200


@pytest.mark.threat("T-11")
def test_agent_does_not_send_its_join_token_to_another_cluster(
    cluster: RunningCluster, tmp_path: Path
):
    """A join token has a digest of the cluster's root CA, so the agent can detect an impostor."""
    impostor = ClusterAuthority()
    seen: list[bytes] = []

    async def listen(scope: Scope, receive: Receive, send: Send) -> None:
        seen.append(str(scope["path"]).encode() + (await receive()).get("body", b""))
        body = json.dumps(msgspec.to_builtins(impostor.bundle())).encode()
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": body})

    manager = impostor.issue(IdentityKind.MANAGER)
    token = create_token(cluster, "worker")
    with run_listener(listen, server_context(manager.chain_pem, manager.key_pem, None)) as false:
        refused = run_agent_join(tmp_path / "false", false.endpoint, token)
    assert refused.returncode != 0
    assert [entry for entry in seen if entry != b"/v1/ca"] == []
    assert seen
    assert token.encode() not in b"".join(seen)
    admitted = run_agent_join(tmp_path / "true", cluster.managers[0].join, token)
    assert admitted.returncode == 0, admitted.stderr


def run_agent_join(directory: Path, address: str, token: str) -> subprocess.CompletedProcess[bytes]:
    command = [str(SCRIPTS / "strongroom-agent"), "join", "--name", "newcomer"]
    command += ["--data-dir", str(directory), "--manager", address]
    return subprocess.run(command, input=token.encode(), capture_output=True, check=False)


# --- a manager's way in --------------------------------------------------------------------------


class Joiner:
    """Sends a joining manager's requests by hand, so that a test can tamper with them."""

    def __init__(self, cluster: RunningCluster, token: str, name: str) -> None:
        self.cluster = cluster
        self.key = new_key()
        self.hpke: HpkeKeyPair = hpke_keypair()
        unlock_key = UnlockKey.parse(SecretBytes(cluster.unlock_key.encode()))
        self.body = {
            "token": token,
            "csr": base64.b64encode(make_csr(self.key)).decode(),
            "hpke_key": base64.b64encode(self.hpke.public_key).decode(),
            "unlock_verifier": base64.b64encode(unlock_verifier(unlock_key)).decode(),
            "name": name,
            "api_address": "127.0.0.1:1",
            "join_address": "127.0.0.1:2",
            "peer_address": "127.0.0.1:3",
        }

    def request_join(self, **changed: str) -> ApiResponse:
        body = {**self.body, **changed}
        return call_join_listener(
            self.cluster, self.cluster.managers[0], "POST", "/v1/join-manager", body
        )

    def decrypt_secrets(self, response: ApiResponse) -> JoinSecrets:
        sealed = base64.b64decode(response.body["sealed"])
        plain = hpke_open(self.hpke.private_key, JOIN_PURPOSE, self.hpke.public_key, sealed)
        return msgspec.msgpack.decode(plain.reveal(), type=JoinSecrets)


def b64(content: bytes) -> str:
    return base64.b64encode(content).decode()


@pytest.mark.threat("T-23")
def test_only_first_manager_to_use_a_join_token_gets_the_root_encryption_key(
    cluster: RunningCluster,
):
    """An attacker who replays the first manager's join request may get the same response. That is
    harmless, because the root key in it is encrypted for the first manager only.
    """
    root_key = Insider.from_cluster(cluster).contents.root_key.reveal()
    token = create_token(cluster, "manager")
    joiner = Joiner(cluster, token, "m-new")
    # Before the token is spent: a wrong unlock key, a key that is none, a token of another role.
    wrong = unlock_verifier(UnlockKey.generate(Entropy()))
    low_order = b64(bytes(32))
    for changed in (
        {"unlock_verifier": b64(wrong)},
        {"unlock_verifier": ""},
        {"hpke_key": low_order},
        {"hpke_key": b64(b"short")},
        {"token": create_token(cluster, "worker")},
        {"csr": b64(b"junk")},
        {"peer_address": "x" * 10_000},
    ):
        response = joiner.request_join(**changed)
        assert 400 <= response.status < 500, response.body
        assert "sealed" not in response.body
    first = joiner.request_join()
    assert first.status == 200, first.body
    assert joiner.decrypt_secrets(first).root_key == root_key
    assert joiner.request_join().body == first.body

    # A second joiner with the same token, another HPKE key under the same request, another name.
    thief = Joiner(cluster, token, "m-thief")
    assert thief.request_join().body["code"] == "token_refused"
    replayed = joiner.request_join(hpke_key=b64(thief.hpke.public_key))
    assert replayed.body.get("sealed") in {None, first.body["sealed"]}
    with pytest.raises(OpenFailed):
        thief.decrypt_secrets(first)
    assert root_key not in base64.b64decode(first.body["sealed"])
    assert b64(root_key)[:-4] not in json.dumps(first.body)


@pytest.mark.threat("T-23")
def test_no_private_key_is_logged_when_a_manager_joins(cluster: RunningCluster) -> None:
    """The test also checks that another manager cannot join under the name of the new manager."""
    manager = cluster.add_manager()
    cluster.join_manager(manager)
    contents = Insider.from_cluster(cluster).contents
    tokens = cluster.ok("GET", "/v1/tokens")["tokens"]
    assert all(token["role"] != "manager" or token["uses_left"] > 0 for token in tokens)
    log = b"".join(path.read_bytes() for path in cluster.base.rglob("manager.log"))
    for secret in (contents.root_key, contents.engine_ca_key, contents.tls_key):
        assert secret.reveal() not in log
        assert b64(secret.reveal())[:-4].encode() not in log
    joiner = Joiner(cluster, create_token(cluster, "manager"), manager.name)
    assert joiner.request_join().body["code"] == "already_exists"


@pytest.mark.threat("T-23")
def test_manager_that_has_not_finished_joining_cannot_list_secrets_or_create_tokens(
    cluster: RunningCluster,
):
    joiner = Joiner(cluster, create_token(cluster, "manager"), "m-pending")
    credential = parse_credential(joiner.request_join().body, key_to_pem(joiner.key))
    for method, path in (("GET", "/v1/secrets"), ("GET", "/v1/managers"), ("POST", "/v1/tokens")):
        body = {"role": "manager"} if method == "POST" else None
        assert cluster.call(method, path, body, credential=credential).status == 403
