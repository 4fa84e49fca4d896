"""Every route, and the kinds of callers that may use it."""

import base64
import json
from dataclasses import dataclass
from typing import Any

from strongroom.cluster.backup.keys import RecoveryKey
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.csr import key_to_pem, make_csr, new_key
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.aead import hpke_keypair
from strongroom.cluster.seal.unlock import UnlockKey, unlock_verifier
from tests.harness.clusters.issuing import IssueCaller
from tests.harness.clusters.running import Credential, RunningCluster, parse_credential
from tests.harness.security.attacker import call_join_listener

OPERATORS = "red-member red-deployer admin"
READERS = "auditor admin"
VIEWERS = f"viewer red-member red-deployer {READERS}"
ALL = f"newcomer viewer red-member blue-deployer red-deployer {READERS}"
SIGNERS = ALL.replace("auditor ", "")
DIGESTS = {"digests": [f"sha256:{0:064}"]}
CSR = base64.b64encode(make_csr(new_key())).decode()
UNLOCK_KEY = UnlockKey.generate(Entropy()).for_cluster().to_json()
RECOVERY_KEY = RecoveryKey.generate(Entropy()).for_cluster().to_json()
IMPORTED = {"name": "idle", "value": "dg=="}
SPEC = {"uid": 20_001, "gid": 20_001, "labels": {"team": "red"}, "replicas": 0}
Body = bytes | dict[str, Any] | None
SPEC_OF_CONTENT = {"Name": "docker-{caller}", "Labels": {"team": "red"}, "Data": "dg=="}
RED = {"Labels": {"team": "red"}}


@dataclass(frozen=True)
class Row:
    """An API route, a sample request, and the callers that may send it.

    The request may have `{caller}` in an object's name, so that each allowed caller acts on a
    separate object. Forbidden callers are tried on the admin's object, so that a refusal cannot be
    due to a missing object.
    """

    method: str
    route: str
    allowed: str
    path: str = ""
    body: Body = None

    def path_for(self, caller: str) -> str:
        return (self.path or self.route).replace("{caller}", caller)

    def body_for(self, caller: str) -> Body:
        if not isinstance(self.body, dict):
            return self.body
        return json.loads(json.dumps(self.body).replace("{caller}", caller))


# Callers are tried in the order of `allowed`, after everybody who is not in it.
TABLE = (
    Row("POST", "/v1/secrets", OPERATORS, "/v1/secrets?name=new-{caller}&label=team=red", b"v"),
    Row("GET", "/v1/secrets", ALL),
    Row("GET", "/v1/secrets/{name}", VIEWERS, "/v1/secrets/held"),
    Row("POST", "/v1/secrets/{name}/versions", OPERATORS, "/v1/secrets/idle/versions", b"v2"),
    Row("PATCH", "/v1/secrets/{name}/labels", OPERATORS, "/v1/secrets/idle/labels", {"add": {}}),
    Row(
        "GET", "/v1/secrets/{name}/versions", VIEWERS,
        "/v1/secrets/held/versions",
    ),
    Row("PATCH", "/v1/secrets/{name}", OPERATORS, "/v1/secrets/idle", {"keep": 3}),
    Row(
        "POST", "/v1/secrets/{name}/generated", OPERATORS, "/v1/secrets/made-{caller}/generated",
        {"generator": "hex", "labels": {"team": "red"}},
    ),
    Row(
        "PUT", "/v1/secrets/{name}/schedule", OPERATORS, "/v1/secrets/idle/schedule",
        {"generator": "hex"},
    ),
    Row("POST", "/v1/secrets/{name}/rotation", OPERATORS, "/v1/secrets/idle/rotation", {}),
    Row(
        "GET", "/v1/secrets/{name}/rotation", VIEWERS,
        "/v1/secrets/held/rotation",
    ),
    Row("DELETE", "/v1/secrets/{name}/rotation", OPERATORS, "/v1/secrets/held/rotation"),
    Row("DELETE", "/v1/secrets/{name}/schedule", OPERATORS, "/v1/secrets/idle/schedule"),
    Row(
        "DELETE", "/v1/secrets/{name}/revocations/{version}", "admin",
        "/v1/secrets/held/revocations/1",
    ),
    Row("GET", "/v1/hooks", READERS),
    Row("POST", "/v1/hooks/{name}/test", "admin", "/v1/hooks/party/test"),
    Row("POST", "/v1/secrets/{name}/rollback", OPERATORS, "/v1/secrets/idle/rollback", {}),
    Row("POST", "/v1/secrets/{name}/prune", OPERATORS, "/v1/secrets/idle/prune", {"keep": 1}),
    Row("DELETE", "/v1/secrets/{name}", OPERATORS, "/v1/secrets/held"),
    Row(
        "POST", "/v1/imports/secrets", OPERATORS,
        body={"secrets": [{**IMPORTED, "name": "imported-{caller}", "labels": ["team=red"]}]},
    ),
    Row("POST", "/v1/imports/versions", OPERATORS, body={"secrets": [{**IMPORTED, "named": True}]}),
    Row(
        "POST", "/v1/imports/comparisons", ALL.replace("auditor ", ""),
        body={"secrets": [IMPORTED]},
    ),
    Row("POST", "/v1/configs", OPERATORS, "/v1/configs?name=new-{caller}&label=team=red", b"c"),
    Row("GET", "/v1/configs", ALL),
    Row("GET", "/v1/configs/{name}", VIEWERS, "/v1/configs/plain"),
    Row("GET", "/v1/configs/{name}/content", OPERATORS, "/v1/configs/plain/content"),
    Row("PATCH", "/v1/configs/{name}/labels", OPERATORS, "/v1/configs/plain/labels", {"add": {}}),
    Row("DELETE", "/v1/configs/{name}", OPERATORS, "/v1/configs/old-{caller}"),
    Row("POST", "/v1/services", OPERATORS, "", {"name": "new-{caller}", **SPEC}),
    Row("GET", "/v1/services", ALL),
    Row("GET", "/v1/services/{name}", VIEWERS, "/v1/services/idle"),
    Row(
        "PUT", "/v1/services/{name}", OPERATORS, "/v1/services/idle",
        {"spec": {"name": "idle", **SPEC}},
    ),
    Row("POST", "/v1/services/{name}/rollback", OPERATORS, "/v1/services/idle/rollback"),
    Row("GET", "/v1/services/{name}/tasks", VIEWERS, "/v1/services/red/tasks"),
    Row("GET", "/v1/services/{name}/logs", OPERATORS, "/v1/services/red/logs"),
    Row("DELETE", "/v1/services/{name}", OPERATORS, "/v1/services/old-{caller}"),
    Row("GET", "/v1/service-ids", ALL),
    Row("PUT", "/v1/service-ids", "admin", "", {"first": 20_000, "last": 59_999}),
    Row("GET", "/v1/service-names", ALL),
    Row(
        "DELETE", "/v1/service-names/{name}", OPERATORS, "/v1/service-names/old-{caller}"
    ),
    Row("GET", "/v1/rollouts", ALL),
    Row("GET", "/v1/rollouts/{rollout_id}", VIEWERS, "/v1/rollouts/{rollout}"),
    Row("POST", "/v1/rollouts/{rollout_id}/pause", OPERATORS, "/v1/rollouts/{rollout}/pause"),
    Row("POST", "/v1/rollouts/{rollout_id}/resume", OPERATORS, "/v1/rollouts/{rollout}/resume"),
    Row(
        "POST", "/v1/rollouts/{rollout_id}/rollback", OPERATORS,
        "/v1/rollouts/{rollout}/rollback",
    ),
    Row("GET", "/v1/status", ALL),
    Row(
        "GET", "/v1/events", ALL,
        "/v1/events?name=no-such-object",
    ),
    Row("GET", "/v1/managers", READERS),
    Row("GET", "/metrics", READERS),
    Row("GET", "/v1/audit", READERS),
    Row("GET", "/v1/audit/verification", READERS),
    Row("POST", "/v1/audit/verification", READERS),
    Row("GET", "/v1/audit/checkpoint", READERS),
    Row("POST", "/v1/keys/rotate", "admin"),
    Row("POST", "/v1/keys/epochs", "admin"),
    Row("POST", "/v1/keys/reseal", "admin"),
    Row("GET", "/v1/keys/root", READERS),
    Row("POST", "/v1/keys/root/rotate", "admin"),
    Row("POST", "/v1/upgrade/finish", "admin"),
    Row("GET", "/v1/authorities", READERS),
    Row("PATCH", "/v1/authorities/workload", "admin", body={"service_ttl_s": 3600}),
    Row("GET", "/v1/authorities/control/anchors", ALL),
    Row("POST", "/v1/authorities/{role}/rotate", "admin", "/v1/authorities/none/rotate"),
    Row("GET", "/v1/nodes", READERS),
    Row("GET", "/v1/nodes/{name}", READERS, "/v1/nodes/n1"),
    Row("GET", "/v1/secrets/{name}/access", f"{OPERATORS} auditor", "/v1/secrets/held/access"),
    Row("GET", "/v1/secrets/{name}/where", VIEWERS, "/v1/secrets/idle/where"),
    Row("GET", "/v1/deliveries", ALL),
    Row("GET", "/v1/search", ALL),
    Row("GET", "/v1/nodes/{name}/exposure", READERS, "/v1/nodes/n1/exposure"),
    Row("GET", "/v1/timeline/{name}", VIEWERS, "/v1/timeline/idle"),
    Row("GET", "/v1/topology", READERS),
    Row(
        "POST", "/v1/nodes/{name}/evict", "admin", "/v1/nodes/no-such-node/evict",
        {"rotate": True},
    ),
    Row("PATCH", "/v1/nodes/{name}", "admin", "/v1/nodes/other", {"add_labels": {"a": "b"}}),
    Row("POST", "/v1/nodes/{name}/preview", "admin", "/v1/nodes/other/preview", {}),
    Row("POST", "/v1/secrets/{name}/preview", OPERATORS, "/v1/secrets/idle/preview", {}),
    Row(
        "POST", "/v1/services/{name}/preview", OPERATORS, "/v1/services/idle/preview",
        {"spec": {"name": "idle", **SPEC}},
    ),
    Row("DELETE", "/v1/nodes/{name}", "admin", "/v1/nodes/no-such-node"),
    Row("POST", "/v1/tokens", "admin", "", {"role": "worker"}),
    Row("GET", "/v1/tokens", READERS),
    Row("DELETE", "/v1/tokens/{token_id}", "admin", "/v1/tokens/no-such-token"),
    Row("POST", "/v1/operators", "admin", "", {"name": "new-{caller}", "role": "auditor"}),
    Row("GET", "/v1/operators", READERS),
    Row("DELETE", "/v1/operators/{name}", "admin", "/v1/operators/no-such-operator"),
    Row("POST", "/v1/operators/{name}/token", "admin", "/v1/operators/no-such-operator/token"),
    Row("POST", "/v1/operators/{name}/admit", "admin", "/v1/operators/no-such-operator/admit"),
    Row("GET", "/v1/leftovers", READERS),
    Row("POST", "/v1/leftovers/accept", "admin", "", {"operator": "no-such-operator"}),
    Row("GET", "/v1/waiting-rights", READERS),
    Row("POST", "/v1/waiting-rights/admit", "admin", "", {"id": "sign-on"}),
    Row("POST", "/v1/waiting-rights/discard", "admin", "", {"id": "sign-on"}),
    Row("GET", "/v1/sign-on", READERS),
    Row("PUT", "/v1/sign-on", "admin", "", {"issuer": "no URL", "client_id": "strongroom"}),
    Row("DELETE", "/v1/sign-on", "admin"),
    Row(
        "PUT",
        "/v1/sign-on/directory",
        "admin",
        "",
        {"urls": [], "preset": "ad", "base": "", "reader": "", "reader_password": ""},
    ),
    Row("GET", "/v1/sign-on/directory/person", "admin", "/v1/sign-on/directory/person?user=bob"),
    Row("GET", "/v1/sign-on/directory/group", "admin", "/v1/sign-on/directory/group?group=web"),
    Row("POST", "/v1/teams", "admin", "", {"name": "new-{caller}"}),
    Row("GET", "/v1/teams", ALL),
    Row("GET", "/v1/teams/{name}", f"viewer red-member {READERS}", "/v1/teams/reds"),
    Row("PATCH", "/v1/teams/{name}", "admin", "/v1/teams/reds", {}),
    Row("DELETE", "/v1/teams/{name}", "admin", "/v1/teams/no-such-team"),
    Row("POST", "/v1/projects", "admin", "", {"name": "new-{caller}", "label": {"a": "b"}}),
    Row("GET", "/v1/projects", ALL),
    Row("PATCH", "/v1/projects/{name}", "admin", "/v1/projects/no-such-project", {}),
    Row("DELETE", "/v1/projects/{name}", "admin", "/v1/projects/no-such-project"),
    Row("POST", "/v1/signing-keys", SIGNERS, "", {"public_key": "no key"}),
    Row("GET", "/v1/signing-keys", ALL),
    # The owners of keys and signatures may too: test_signed_images.py.
    Row("DELETE", "/v1/signing-keys/{key_id}", "admin", "/v1/signing-keys/none"),
    Row("POST", "/v1/image-withdrawals", "admin", "", {"ids": ["none"]}),
    Row("POST", "/v1/image-signatures", SIGNERS, "", {"document": "no signature"}),
    Row("GET", "/v1/image-signatures", ALL),
    Row("POST", "/v1/image-withdrawals/preview", SIGNERS, "", DIGESTS),
    Row("POST", "/v1/image-checks", VIEWERS, "", {**DIGESTS, "service": "red"}),
    Row(
        "POST", "/v1/nodes/{name}/reservation/preview", "admin",
        "/v1/nodes/other/reservation/preview", {"add": ["team=red"]},
    ),
    Row(
        "PATCH", "/v1/nodes/{name}/reservation", "admin", "/v1/nodes/other/reservation",
        {"add": ["pool=spare"]},
    ),
    Row(
        "POST", "/v1/secrets/{name}/confinement/preview", OPERATORS,
        "/v1/secrets/idle/confinement/preview", {"add": ["node.name!=laptop"]},
    ),
    Row(
        "PATCH", "/v1/secrets/{name}/confinement", OPERATORS, "/v1/secrets/idle/confinement",
        {"add": ["node.name!=laptop"]},
    ),
    Row("GET", "/v1/signing-policies", ALL),
    Row(
        "POST", "/v1/signing-policies/{kind}/{name}/preview", "admin",
        "/v1/signing-policies/service/red/preview", {"remove": ["reds"]},
    ),
    Row(
        "PATCH", "/v1/signing-policies/{kind}/{name}", "admin", "/v1/signing-policies/service/red",
        {"remove": ["reds"]},
    ),
    Row("POST", "/v1/renew", f"backup {ALL}", "", {"csr": CSR}),
    Row("POST", "/v1/renew/confirm", f"backup {ALL}", "", {"step": "none"}),
    Row("POST", "/v1/nodes/{name}/admit", "admin", "/v1/nodes/no-such-node/admit"),
    Row("POST", "/v1/nodes/{name}/trust", "admin", "/v1/nodes/no-such-node/trust", {}),
    Row("GET", "/v1/lost-versions", READERS),
    Row("POST", "/v1/lost-versions/rotate", "admin"),
    Row("POST", "/v1/lost-versions/discard", "admin", "", {"all": True}),
    Row("POST", "/v1/lost-versions/resume", "admin"),
    Row("GET", "/v1/lost-credentials", "admin"),
    Row("POST", "/v1/lost-credentials/revoke", "admin", "", {"credential": "none"}),
    Row("GET", "/v1/backup", "backup admin"),
    Row("POST", "/v1/backup/stored", "backup admin", "", {"keys": "0"}),
    Row(
        "POST", "/v1/stored-hooks/{name}/trial", "manager", "/v1/stored-hooks/db/trial",
        {"sealed": "dg=="},
    ),
    Row("GET", "/v1/audit-exports", "manager"),
    Row("GET", "/v1/audit-exports/{name}", "manager", "/v1/audit-exports/no-such-file"),
    Row("GET", "/v1/recovery-keys", READERS),
    Row("POST", "/v1/recovery-keys", "admin", "", RECOVERY_KEY),
    Row("DELETE", "/v1/recovery-keys/{key_id}", "admin", "/v1/recovery-keys/none"),
    Row("GET", "/v1/unlock-keys", READERS),
    Row("POST", "/v1/unlock-keys/verify", READERS, "", UNLOCK_KEY),
    Row("PUT", "/v1/unlock-keys/{name}", "admin", "/v1/unlock-keys/bob", UNLOCK_KEY),
    Row("POST", "/v1/unlock-keys/{name}/rotate", "admin", "/v1/unlock-keys/no/rotate", UNLOCK_KEY),
    Row("DELETE", "/v1/unlock-keys/{name}", "admin", "/v1/unlock-keys/no-such-key"),
    Row("POST", "/v1/issue", "node", "", IssueCaller("anybody").build_request("red", "held")),
    Row("WEBSOCKET", "/v1/session", "other-node node"),
    Row("POST", "/v1/managers/learner", "joining-manager manager", "", {"fresh": False}),
    Row("POST", "/v1/managers/promote", "joining-manager manager"),
    Row("DELETE", "/v1/managers/{name}", "admin", "/v1/managers/no-such-manager"),
)  # fmt: skip


DOCKER_TABLE = (
    *(Row(method, "/_ping", ALL) for method in ("GET", "HEAD")),
    Row("GET", "/version", ALL),
    Row("GET", "/info", ALL),
    Row("GET", "/swarm", ALL),
    Row("GET", "/secrets", ALL),
    Row("POST", "/secrets/create", OPERATORS, "", SPEC_OF_CONTENT),
    Row("GET", "/secrets/{name}", VIEWERS, "/secrets/docker-admin"),
    Row("POST", "/secrets/{name}/update", OPERATORS, "/secrets/docker-admin/update", RED),
    Row("DELETE", "/secrets/{name}", OPERATORS, "/secrets/past-{caller}"),
    Row("GET", "/configs", ALL),
    Row("POST", "/configs/create", OPERATORS, "", SPEC_OF_CONTENT),
    Row("GET", "/configs/{name}", VIEWERS, "/configs/docker-admin"),
    Row("POST", "/configs/{name}/update", OPERATORS, "/configs/docker-admin/update", RED),
    Row("DELETE", "/configs/{name}", OPERATORS, "/configs/past-{caller}"),
    Row("GET", "/nodes", f"{OPERATORS} auditor"),
    Row("GET", "/nodes/{name}", f"{OPERATORS} auditor", "/nodes/n1"),
    Row("POST", "/nodes/{name}/update", "admin", "/nodes/other/update", {}),
    Row("DELETE", "/nodes/{name}", "admin", "/nodes/no-such-node"),
    Row("GET", "/services", ALL),
    Row("GET", "/services/{name}", VIEWERS, "/services/red"),
    Row("POST", "/services/{name}/update", OPERATORS, "/services/idle/update", RED),
    Row("DELETE", "/services/{name}", OPERATORS, "/services/past-{caller}"),
    Row("GET", "/tasks", ALL),
    Row("GET", "/tasks/{name}", ALL, "/tasks/no-such-task"),
    Row("GET", "/events", ALL, "/events?until=1"),
)
"""The routes of the Docker-compatible API, without a version prefix, and who may call each."""

ROWS_IN_ORDER = (*DOCKER_TABLE, *TABLE)
"""All rows, in the order in which to send them to one cluster.

Past events must be read before the keys are rotated. Up to 30 s after a rotation, the manager
destroys the old keys, which ends any stream that is just reading what they encrypted.
"""


def start_manager_join(cluster: RunningCluster) -> Credential:
    """Send only the first request of a manager's join, and return the issued credential."""
    key = new_key()
    unlock_key = UnlockKey.parse(SecretBytes(cluster.unlock_key.encode()))
    body = {
        "token": cluster.ok("POST", "/v1/tokens", {"role": "manager"})["token"],
        "csr": base64.b64encode(make_csr(key)).decode(),
        "hpke_key": base64.b64encode(hpke_keypair().public_key).decode(),
        "unlock_verifier": base64.b64encode(unlock_verifier(unlock_key)).decode(),
        "name": "joining",
        "api_address": "127.0.0.1:1",
        "join_address": "127.0.0.1:2",
        "peer_address": "127.0.0.1:3",
    }
    response = call_join_listener(cluster, cluster.managers[0], "POST", "/v1/join-manager", body)
    assert response.status == 200, response.body
    return parse_credential(response.body, key_to_pem(key))
