"""Calls every API operation on a real manager, and checks the response against the OpenAPI schema.

The harness module `api_schema` validates each response. A new operation is covered automatically if
its request in the authorisation table succeeds for an admin; otherwise add a call here.
"""

import time
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.cluster.api.openapi import declared_operations
from strongroom.cluster.backup.keys import RecoveryKey
from strongroom.cluster.control.issuing import Request
from strongroom.cluster.features.docker_api.shapes import index
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.csr import (
    key_from_pem,
    key_to_pem,
    make_csr,
    new_key,
    sign_return_request,
)
from strongroom.cluster.protocol.https_client import request
from strongroom.cluster.seal.unlock import UnlockKey
from tests.harness.clients.signing import SshSigner, make_digest
from tests.harness.clusters.running import (
    TRUST_DOMAIN,
    Credential,
    RunningCluster,
    empty_cluster,
    parse_credential,
    wait_until,
)
from tests.harness.documentation.api_schema import SEEN, validate_response
from tests.harness.security.attacker import Insider, call_join_listener, enrol_operator, join_node
from tests.harness.security.authorisation_table import ROWS_IN_ORDER, SPEC, start_manager_join
from tests.harness.servers.directory import make_password, running_slapd
from tests.harness.servers.id_tokens import build_claims, sign_id_token, signing_provider

NOT_CALLED = {
    # operation: why not
    "read_archive": "needs a trimmed audit; see tests/unit/features/audit_reports/test_routes.py",
    "revoke_lost_credential": "needs a PostgreSQL role that was created after the backup",
    "try_new_hook": "only a manager can seal its body; see test_stored_hooks.py",
}
HOOKS = {"party": "! grep -q '\"retire\"'", "down": "exit 1"}
"""Hook scripts by name: `party` fails only to revoke, and `down` always fails."""


def encode_base64(der: bytes) -> str:
    return b64encode(der).decode()


def send_anonymously(cluster: RunningCluster, method: str, path: str, body: Any = None) -> Any:
    return call_join_listener(cluster, cluster.managers[0], method, path, body)


def replay_authorisation_rows(cluster: RunningCluster) -> None:
    """Create sample objects, then send the requests in authorisation_table.py as an admin."""
    for name in ("held", "idle", "past-admin"):
        cluster.ok("POST", f"/v1/secrets?name={name}&label=team=red", b"value")
    for name in ("plain", "old-admin", "past-admin"):
        cluster.ok("POST", f"/v1/configs?name={name}&label=team=red", b"content")
    cluster.create_service("red", 20_003, "held", labels={"team": "red"})
    for name in ("idle", "old-admin"):
        cluster.ok("POST", "/v1/services", {"name": name, **SPEC})
    cluster.ok("POST", "/v1/teams", {"name": "reds", "grants": {"team=red": "control"}})
    rollout = cluster.ok("POST", "/v1/secrets/held/versions", b"value-2")["rollout"]
    cluster.wait_rollout(rollout)
    for row in ROWS_IN_ORDER:
        # A new root key would keep managers from joining until its rotation has ended.
        if "admin" in row.allowed.split() and row.method != "HEAD" and "root/" not in row.route:
            path = row.path_for("admin").replace("{rollout}", rollout)
            cluster.call(row.method, path, row.body_for("admin"))


def change_secrets_and_rollouts(cluster: RunningCluster) -> None:
    for name, hook in (("owed", "party"), ("stuck", "down")):
        cluster.create_secret(name, b"value")
        cluster.ok("PUT", f"/v1/secrets/{name}/schedule", {"generator": "hex", "hook": hook})
        cluster.ok("POST", f"/v1/secrets/{name}/rotation", {"overlap_s": 0})
    wait_until(
        lambda: cluster.ok("GET", "/v1/secrets/owed/rotation")["rotation"]["error"],
        "a revocation fails",
    )
    for name in ("owed", "stuck"):
        cluster.ok("DELETE", f"/v1/secrets/{name}/rotation")
    cluster.ok("DELETE", "/v1/secrets/owed/revocations/1")
    for name in ("twice", "slow"):
        cluster.create_secret(name, b"value")
    cluster.rotate("twice", b"value-2")
    cluster.ok("POST", "/v1/secrets/twice/rollback", {})
    cluster.ok("DELETE", "/v1/secrets/twice")
    cluster.create_service("slow", 20_004, "slow", logs=True)
    wait_until(lambda: cluster.agents[0].read("slow", "slow"), "the service has its file")
    rollout = cluster.ok("POST", "/v1/secrets/slow/versions?canary=1&monitor_s=600", b"2")[
        "rollout"
    ]
    cluster.ok("GET", "/v1/services/slow/logs")
    for action in ("pause", "resume", "rollback"):
        cluster.ok("POST", f"/v1/rollouts/{rollout}/{action}")
    cluster.ok("POST", "/v1/services", {"name": "back", "replicas": 0})
    cluster.ok("PUT", "/v1/services/back", {"spec": {"name": "back", "replicas": 0, "logs": True}})
    cluster.ok("POST", "/v1/services/back/rollback")
    for kind in ("secrets", "configs"):
        version = index({"team": "red"})
        cluster.ok("POST", f"/{kind}/docker-admin/update?version={version}", {"Labels": {}})
    task = cluster.call("GET", "/tasks").body[0]
    cluster.ok("GET", f"/tasks/{task['ID']}")
    service = cluster.ok("GET", "/services/slow")
    cluster.ok(
        "POST", f"/services/slow/update?version={service['Version']['Index']}", service["Spec"]
    )
    cluster.ok("DELETE", "/services/slow")


def change_members(cluster: RunningCluster) -> None:
    for name in ("docker", "evicted", "removed"):
        join_node(cluster, name)
    cluster.ok("POST", f"/nodes/docker/update?version={index({}, 'active')}", {})
    cluster.ok("DELETE", "/nodes/docker?force=true")
    cluster.ok("PATCH", "/v1/nodes/evicted", {"add_labels": {"a": "b"}})
    cluster.ok("POST", "/v1/nodes/evicted/preview", {"availability": "drain"})
    cluster.ok("POST", "/v1/nodes/evicted/reservation/preview", {"add": ["pool=spare"]})
    cluster.ok("PATCH", "/v1/nodes/evicted/reservation", {"add": ["pool=spare"], "confirmed": True})
    cluster.ok("POST", "/v1/nodes/evicted/evict", {"rotate": True})
    _, node_id = join_node(cluster, "trusted")
    token = cluster.ok("POST", "/v1/nodes/trusted/trust", {})["token"]
    send_anonymously(
        cluster,
        "POST",
        "/v1/trust",
        {"token": token, "csr": encode_base64(make_csr(new_key())), "node_id": node_id},
    )
    cluster.ok("DELETE", "/v1/nodes/removed")
    cluster.ok("DELETE", f"/v1/tokens/{cluster.ok('POST', '/v1/tokens', {'role': 'worker'})['id']}")
    leaver = enrol_operator(cluster, "leaver", "admin")
    cluster.call("POST", "/v1/tokens", {"role": "worker"}, credential=leaver)
    cluster.ok("POST", "/v1/operators/leaver/token")
    cluster.ok("DELETE", "/v1/operators/leaver")
    cluster.ok("GET", "/v1/leftovers")
    cluster.ok("POST", "/v1/leftovers/accept", {"operator": "leaver"})
    cluster.ok("POST", "/v1/operators/leaver/admit")
    cluster.ok("DELETE", "/v1/teams/new-admin")
    cluster.ok("PATCH", "/v1/projects/new-admin", {"max_secrets": 1})
    cluster.ok("DELETE", "/v1/projects/new-admin")
    cluster.ok("POST", "/v1/audit/verification", cluster.ok("GET", "/v1/audit/checkpoint"))
    for path in ("/v1/ca", "/healthz", "/readyz"):
        send_anonymously(cluster, "GET", path)


def remove_keys(cluster: RunningCluster) -> None:
    """This replaces the root key, which drops the earlier events."""
    (recovery_key,) = cluster.ok("GET", "/v1/recovery-keys")["recovery_keys"]
    cluster.ok("DELETE", f"/v1/recovery-keys/{recovery_key['id']}")
    new = UnlockKey.generate(Entropy()).for_cluster().to_json()
    cluster.ok("POST", "/v1/unlock-keys/bob/rotate", new)
    cluster.ok("DELETE", "/v1/unlock-keys/bob")


def sign_on(cluster: RunningCluster, directory: Path) -> None:
    with signing_provider(directory) as provider:
        settings = provider.record()
        draft = {name: getattr(settings, name) for name in ("issuer", "client_id", "authorities")}
        cluster.ok("PUT", "/v1/sign-on", draft)
        send_anonymously(cluster, "GET", "/v1/login")
        csr = make_csr(new_key())
        claims = build_claims("ada", Request.of(csr).digest, time.time(), provider.issuer)
        login = {"id_token": sign_id_token(provider.signers[0], claims), "csr": encode_base64(csr)}
        send_anonymously(cluster, "POST", "/v1/login", login)
        provider.replies = [
            {"error": "invalid_grant"},
            {"device_code": "d"},
            {"error": "slow_down"},
        ]
        cluster.ok("PUT", "/v1/sign-on", {**draft, "client_secret": "s", "device_codes": True})
        start = {"csr": encode_base64(csr), "code_challenge": "c" * 43}
        send_anonymously(cluster, "POST", "/v1/login/device", start)
        code = {"csr": encode_base64(csr), "code": "d", "code_verifier": "v" * 43}
        send_anonymously(cluster, "POST", "/v1/login/code", code)
    cluster.ok("GET", "/v1/sign-on")
    cluster.ok("DELETE", "/v1/sign-on")


def sign_on_at_a_directory(cluster: RunningCluster, directory: Path) -> None:
    with running_slapd(directory) as server:
        server.add_person("grace")
        cluster.ok("PUT", "/v1/sign-on/directory", server.draft().to_json())
        cluster.ok("GET", "/v1/sign-on/directory/person?user=grace")
        cluster.ok("GET", "/v1/sign-on/directory/group?group=web")
        login = {
            "user": "grace",
            "password": make_password("grace"),
            "csr": encode_base64(make_csr(new_key())),
        }
        send_anonymously(cluster, "POST", "/v1/login/password", login)
        cluster.ok("DELETE", "/v1/sign-on")


def sign_images(cluster: RunningCluster, directory: Path) -> None:
    member, signer = enrol_operator(cluster, "signer", "member"), SshSigner(directory / "key")
    cluster.ok("PATCH", "/v1/teams/reds", {"members": {"signer": "control"}})
    public_key = {"public_key": signer.public_path.read_text()}
    key = cluster.call("POST", "/v1/signing-keys", public_key, credential=member).body
    document = {"document": signer.sign(make_digest("image"))}
    signature = cluster.call("POST", "/v1/image-signatures", document, credential=member).body
    cluster.ok("POST", "/v1/signing-policies/service/red/preview", {"add": ["reds"]})
    cluster.ok("POST", "/v1/image-withdrawals/preview", {"ids": [signature["id"]]})
    cluster.ok("POST", "/v1/image-withdrawals", {"ids": [signature["id"]]})
    cluster.ok("DELETE", f"/v1/signing-keys/{key['id']}")


def read_streams(cluster: RunningCluster) -> None:
    for path in ("/v1/events", f"/events?since=1&until={time.time()}"):
        response = request(
            [cluster.managers[0].api], "GET", path, context=cluster.operator.context(),
            trust_domain=TRUST_DOMAIN, timeout_s=60,
        )  # fmt: skip
        assert response.body.count(b"\n") > 10
        validate_response("GET", path, response.status, response.body)


def return_node(cluster: RunningCluster, node: Credential) -> None:
    csr = make_csr(new_key())
    leaf = x509.load_pem_x509_certificate(node.chain_pem).public_bytes(Encoding.DER)
    signature = sign_return_request(key_from_pem(node.key_pem), csr)
    body = {
        "csr": encode_base64(csr),
        "certificate": encode_base64(leaf),
        "signature": encode_base64(signature),
    }
    send_anonymously(cluster, "POST", "/v1/return", body)


def restore(old: RunningCluster, new: RunningCluster) -> None:
    node, _ = join_node(old, "returning")
    for _ in range(2):  # to be admitted and discarded
        old.ok("POST", "/v1/recovery-keys", RecoveryKey.generate(Entropy()).for_cluster().to_json())
    backup = old.ok("GET", "/v1/backup")["value"]
    manager, key = new.add_manager(), new_key()
    response = request(
        [f"unix:{manager.admin_socket}"], "POST", "/admin/backup?at=0", body=backup, timeout_s=60
    )
    validate_response("POST", "/admin/backup", response.status, response.body)
    new.unlock_key = old.unlock_key
    body = {
        "unlock_key": new.unlock_key,
        "engine": "sqlite",
        "operator": "root",
        "csr": encode_base64(make_csr(key)),
    }
    (restored,) = (line for line in manager.admin_steps("/admin/restore", body) if "reply" in line)
    new.operator = parse_credential(restored["reply"], key_to_pem(key))
    rights = new.ok("GET", "/v1/waiting-rights")["rights"]
    first, last = (right for right in rights if right["id"].startswith("recovery-key/"))
    new.ok("POST", "/v1/waiting-rights/discard", {"id": last["id"]})
    new.ok("POST", "/v1/waiting-rights/admit", {"id": first["id"]})
    return_node(new, node)  # refused, but the manager has now seen its certificate
    new.ok("POST", "/v1/nodes/returning/admit")
    return_node(new, node)
    new.ok("POST", "/v1/lost-versions/resume")


def change_managers(cluster: RunningCluster) -> None:
    (first,) = cluster.managers
    first.stop()
    first.start()
    first.unlock(cluster.unlock_key)
    for method, path in (("GET", "doctor"), ("GET", "audit/archives"), ("POST", "recover-space")):
        first.admin(method, f"/admin/{path}")
    first.admin_steps("/admin/migrate", {"to": "etcd"})
    own = Insider.from_cluster(cluster).manager_credential()
    cluster.call("POST", "/v1/managers/learner", {"fresh": False}, credential=own)
    cluster.call("POST", "/v1/managers/promote", credential=own)
    cluster.call("GET", "/v1/audit-exports", credential=own)
    start_manager_join(cluster)
    cluster.ok("DELETE", "/v1/managers/joining")
    second = cluster.add_manager()
    cluster.join_manager(second)
    fields = {"type": "redis", "address": "::1", "user": "a", "account": "b", "secret": "c"}
    draft = {"fields": fields, "files": {}, "untested": True}
    first.admin("PUT", "/v1/stored-hooks/cache", draft)
    first.admin("DELETE", "/v1/stored-hooks/cache")
    cluster.ok("POST", "/v1/authorities/workload/rotate")
    cluster.ok("GET", "/v1/authorities")
    first.admin(
        "POST", "/admin/operator-renew", {"name": "root", "csr": encode_base64(make_csr(new_key()))}
    )
    second.stop()
    wait_until(lambda: first.admin("GET", "/admin/lost-quorum").status == 200, "the quorum is lost")
    first.admin_steps("/admin/recover-quorum", {"data_may_be_lost": True})


@pytest.mark.needs_root
@pytest.mark.needs_sqlite(reason="it calls the route that migrates from SQLite")
def test_every_api_response_matches_its_declared_schema(tmp_path: Path) -> None:
    SEEN.clear()
    with empty_cluster("sqlite") as cluster, empty_cluster("etcd") as restored:
        hooks = cluster.base / "hooks"
        hooks.mkdir(0o700)
        for name, script in HOOKS.items():
            (hooks / name).touch(0o700)
            (hooks / name).write_text(f"#!/bin/sh\n{script}\n")
        cluster.manager_flags = ("--hook-directory", str(hooks))
        cluster.initialise().add_agent()
        replay_authorisation_rows(cluster)
        change_secrets_and_rollouts(cluster)
        change_members(cluster)
        sign_on(cluster, tmp_path)
        sign_on_at_a_directory(cluster, tmp_path / "slapd")
        sign_images(cluster, tmp_path)
        read_streams(cluster)
        remove_keys(cluster)
        restore(cluster, restored)
        cluster.ok("POST", "/v1/keys/root/rotate?again=true")
        change_managers(restored)
    # A file has no fields to validate.
    described = {
        operation.name for operation in declared_operations() if operation.response is not bytes
    }
    assert sorted(described - SEEN) == sorted(NOT_CALLED)
