"""Either release's commands read the audit log, and its checkpoints outlast an upgrade."""

import json

import pytest

from tests.harness.clusters.running import empty_cluster
from tests.harness.release.releases import NEW, PREVIOUS, ReleaseCluster, ReleaseShell

pytestmark = pytest.mark.needs_root


def read_history(shell):
    """Return the audit entries of the secret `db`."""
    lines = shell.ok("audit", "query", "--resource", "secret/db", "--format", "json").splitlines()
    return [json.loads(line) for line in lines]


def check_audit_commands(shell, name):
    """Export and verify the audit log, also against the checkpoints of all earlier exports."""
    shell.ok("audit", "export", f"{name}.jsonl")
    for checkpoint in shell.home.glob("*.checkpoint"):
        assert shell.json("audit", "verify", "--checkpoint", str(checkpoint))["whole"]
    return (shell.home / f"{name}.jsonl").read_text()


def test_both_releases_read_and_verify_the_audit_log_before_and_after_an_upgrade():
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, PREVIOUS, PREVIOUS)
        old, new = site.admin, ReleaseShell(site.admin.home, NEW)
        (manager,) = cluster.managers
        old.ok("secret", "create", "db", stdin=b"one")
        before = read_history(old)
        assert read_history(new) == before
        check_audit_commands(old, "old-client-before")
        check_audit_commands(new, "new-client-before")

        manager.stop()
        site.start(manager, NEW)
        old.ok("secret", "update", "db", "--keep", "7")
        *earlier, update = read_history(old)
        assert earlier == before
        assert update["address"] == "127.0.0.1"
        assert update["changes"] == [
            {"object": "secret/db", "setting": "keep", "old": "10", "new": "7"}
        ]
        query = ("audit", "query", "--action", "secret.update")
        assert new.ok(*query).startswith(old.ok(*query).rstrip())
        assert json.dumps(update) in check_audit_commands(old, "old-client")
        check_audit_commands(new, "new-client")
