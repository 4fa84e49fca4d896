"""Image signing policies survive a real manager's key rotation, backup and restore."""

import shutil

import pytest

from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.wire import TeamSignatures
from tests.harness.clients.signing import SshSigner, make_digest
from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.issuing import request_secret
from tests.harness.clusters.running import running_cluster, wait_until
from tests.harness.documentation.printed_commands import run_commands
from tests.harness.security.attacker import RawSession, enrol_operator, join_node

pytestmark = pytest.mark.needs_root

KEPT, WITHDRAWN, LOST = make_digest("kept"), make_digest("withdrawn"), make_digest("lost")
POLICY = "/v1/signing-policies/secret/password"


def fetch_assigned_signatures(cluster, node):
    """Return the image signatures that the manager sends to an agent that verifies images."""
    session = RawSession(cluster.managers[0], node)
    try:
        session.hello(checks_images=True)
        while True:
            match session.receive():
                case wire.Snapshot(services=(service,)) | wire.Delta(changed=(service,)):
                    return service.signing.teams
                case None | wire.Refusal():
                    pytest.fail("the session ended")
    finally:
        session.close()


def fetch_findings(shell):
    return "\n".join(finding["why"] for finding in shell.json("status")["findings"])


@pytest.mark.threat("T-122")
def test_image_signing_policy_survives_key_rotation_restart_and_backup_restore(tmp_path):  # noqa: PLR0915  # one cluster
    with running_cluster(agents=1) as cluster:
        (manager,), (agent,) = cluster.managers, cluster.agents
        as_root = ("--admin-socket", str(manager.admin_socket))
        cluster.create_secret("password", b"hunter2")
        cluster.create_service("db", 24_001, "password")
        rita, key = enrol_operator(cluster, "rita", "member"), SshSigner(tmp_path / "key")
        cluster.ok("POST", "/v1/teams", {"name": "release", "members": {"rita": "view"}})

        def as_rita(path, **body):
            return cluster.call("POST", f"/v1/{path}", body, credential=rita)

        assert as_rita("signing-keys", public_key=key.public_key).status == 201
        assert as_rita("image-signatures", document=key.sign(KEPT)).status == 201
        assert as_rita("image-signatures", document=key.sign(KEPT)).status == 200
        second = as_rita("image-signatures", document=key.sign(WITHDRAWN)).body["id"]
        assert as_rita("image-withdrawals", ids=[second]).status == 200
        foreign = as_rita("image-signatures", document=SshSigner(tmp_path / "other").sign(LOST))
        assert foreign.status == 400
        assert foreign.body["code"] == "foreign_signature"

        # This agent runs without Docker's plugin, so it cannot check images.
        (affected,) = cluster.ok("POST", f"{POLICY}/preview", {"add": ["release"]})["services"]
        assert affected["name"] == "db"
        assert affected["unsupported_nodes"] == ["n1"]
        assert agent.read("db", "password") == b"hunter2"
        cluster.ok("PATCH", POLICY, {"add": ["release"]})
        wait_until(lambda: agent.read("db", "password") is None, "the files are removed")
        shell = CommandLine(tmp_path / "admin", cluster.env)
        shell.ok("operator", "renew", "admin", *as_root)
        wait_until(lambda: "cannot check images" in shell.ok("service", "ps", "db"), "it says why")
        agent.stop()

        node, _ = join_node(cluster, "n2")
        complete = (TeamSignatures("release", (KEPT,), (WITHDRAWN,), is_complete=True),)
        assert fetch_assigned_signatures(cluster, node) == complete
        refused = request_secret(cluster, "db", "password", node)
        assert refused.status == 403
        assert "signing policy" in refused.body["message"]
        shell.ok("key", "rotate")
        shell.ok("backup", "create", "all.backup")
        assert as_rita("image-signatures", document=key.sign(LOST)).status == 201
        manager.stop()
        manager.start()
        manager.unlock(cluster.unlock_key)
        assert '"image.sign"' in shell.ok("audit", "query", "--refused", "--format", "json")
        assert fetch_assigned_signatures(cluster, node)[0].signed == tuple(sorted((KEPT, LOST)))

        manager.kill()
        shutil.rmtree(manager.base / "data")
        manager.start()
        root = CommandLine(tmp_path / "restored", cluster.env)
        (root.home / "unlock.key").touch(0o600)
        (root.home / "unlock.key").write_text(cluster.unlock_key)
        backup = str(shell.home / "all.backup")
        printed = root.ok(
            "backup", "restore", backup, "--engine", "sqlite", "--unlock-key-file", "unlock.key",
            *as_root,
        )  # fmt: skip
        session = RawSession(manager, node)
        assert isinstance(session.receive(), wire.Refusal)
        session.close()
        root.ok("node", "admit", "n2")
        # A signature that waits is not sent as withdrawn: that would wipe running containers.
        assert fetch_assigned_signatures(cluster, node) == (
            TeamSignatures("release", (), (WITHDRAWN,)),
        )
        assert root.json("operator", "signing-key", "ls") == []
        run_commands(root, printed, without=("node admit", "team/release"))
        assert len(root.json("operator", "signing-key", "ls")) == 1
        # The lost digest is merely absent, so its containers keep their files.
        assert fetch_assigned_signatures(cluster, node) == (
            TeamSignatures("release", (KEPT,), (WITHDRAWN,)),
        )
        assert "signer rita has left team release" in fetch_findings(root)
        assert "secret password is older than the restore" in fetch_findings(root)
        assert root.json("audit", "verify")["whole"]
        root.ok("secret", "update", "password", "--signed-by", "release", "--yes")
        assert fetch_assigned_signatures(cluster, node) == complete
        assert "older than the restore" not in fetch_findings(root)
        assert "still require team release: 1" in root.run("team", "rm", "release").stderr
