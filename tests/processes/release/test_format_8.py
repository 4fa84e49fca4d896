"""The audit log's addresses and changes (store format 8) do not disturb release 0.8.0."""

import json

import pytest

from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.release.releases import NEW, V8, ReleaseCluster, ReleaseShell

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


@pytest.mark.parametrize("earlier", [V8], ids=str)
def test_audit_log_gains_its_new_fields_only_when_the_upgrade_is_finished(earlier):
    with empty_cluster("etcd") as cluster:
        site = ReleaseCluster.initialise(cluster, earlier, earlier)
        old, new = site.admin, ReleaseShell(site.admin.home, NEW)
        (first,) = cluster.managers
        old.ok("secret", "create", "db", stdin=b"one")
        # Today's client reads an old manager.
        assert read_history(new) == read_history(old)
        check_audit_commands(new, "old-manager")

        # The old manager recomputes the digests of what the new manager wrote.
        second = site.join_manager(NEW)
        assert cluster.call("POST", "/v1/secrets/db/versions", b"2", managers=[second]).status < 300
        at_first = ("--admin-socket", str(first.admin_socket))
        assert old.json("audit", "verify", *at_first)["whole"]
        mixed = cluster.call("GET", "/v1/audit", managers=[second]).body["entries"]
        assert "secret.rotate" in [entry["action"] for entry in mixed]
        assert [entry for entry in mixed if entry.keys() & {"address", "changes"}] == []
        check_audit_commands(old, "mixed")

        first.stop()
        site.start(first, NEW)
        wait_until(lambda: new.run("upgrade", "finish").code == 0, "the upgrade is finished")
        old.ok("secret", "update", "db", "--keep", "7")

        # The old client passes the new fields on, and prints the same table.
        (update,) = (entry for entry in read_history(old) if entry["action"] == "secret.update")
        assert update["address"] == "127.0.0.1"
        assert update["changes"] == [
            {"object": "secret/db", "setting": "keep", "old": "1", "new": "7"}
        ]
        query = ("audit", "query", "--action", "secret.update")
        assert old.ok(*query) == new.ok(*query)
        assert json.dumps(update) in check_audit_commands(old, "old-client")
        check_audit_commands(new, "new-client")
