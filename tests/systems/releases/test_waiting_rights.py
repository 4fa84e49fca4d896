"""After a restore or quorum recovery, access rights created by release 0.2.0 stay suspended until
an admin approves them again.
"""

import shutil

import pytest

from tests.harness.clusters.running import RunningCluster, empty_cluster
from tests.harness.documentation.printed_commands import run_commands
from tests.harness.release.releases import (
    NEW,
    V2,
    V3,
    V4,
    V5,
    Release,
    ReleaseCluster,
    ReleaseShell,
    switch_release,
)

pytestmark = pytest.mark.threat("T-136")

KINDS = ["team", "team", "recovery-key", "unlock-key"]


def create_rights(cluster: RunningCluster) -> ReleaseCluster:
    """Create a cluster of release 0.2.0 that gives access in four ways: a team membership, a
    group's role in a team, an additional unlock key and a recovery key.

    A restore must suspend all four, although release 0.2.0 stores them without a field for
    suspension.
    """
    site = ReleaseCluster.initialise(cluster, V2, V2)
    admin = site.admin
    admin.ok("secret", "create", "red-db", "-", "--label", "team=red", stdin=b"x")
    enrol_alice(site)
    admin.ok(
        "team", "create", "red", "--grant=team=red:use", "--member=alice:view", "--group=dev:use"
    )
    admin.ok("key", "unlock", "add", "bob", "--output", "bob.key")
    admin.ok("backup", "key", "create", "--output", "recovery.key")
    return site


def enrol_alice(site: ReleaseCluster) -> None:
    token = site.admin.ok("operator", "add", "alice", "--role", "member").encode()
    join = site.cluster.managers[0].join
    site.admin.ok("operator", "enrol", "--manager", join, "--context", "alice", stdin=token)
    site.admin.ok("context", "use", "default")


def try_rights(admin: ReleaseShell) -> set[bool]:
    """Check whether the test cluster's team member, group, additional unlock key and recovery key
    each have access. Return the set of results: `{True}` if all do, `{False}` if none does.

    To check the two keys, this writes a backup file named `newest`.
    """
    (admin.home / "newest").unlink(missing_ok=True)
    admin.ok("backup", "create", "newest")
    return {
        admin.ok("--context", "alice", "secret", "ls", "-q") == "red-db\n",
        admin.json("team", "inspect", "red")["groups"] == {"dev": "use"},
        admin.run("backup", "verify", "newest", "--unlock-key-file=bob.key").code == 0,
        admin.run("backup", "verify", "newest", "--recovery-key-file=recovery.key").code == 0,
    }


def restore_newest(site: ReleaseCluster, release: Release) -> None:
    """Erase the manager's data, and restore the backup file named `newest` with the Strongroom
    version `release`. Then give the test operator `alice` new credentials for the restored cluster.
    """
    (manager,) = site.cluster.managers
    manager.kill()
    shutil.rmtree(manager.base / "data")
    shutil.rmtree(site.admin.home / "strongroom")
    switch_release(manager, release)
    manager.start()
    ReleaseShell(site.admin.home, release).ok(
        "backup", "restore", "newest", "--engine", "sqlite", "--context", "default",
        "--unlock-key-file", str(site.key_file), "--admin-socket", str(manager.admin_socket),
    )  # fmt: skip
    enrol_alice(site)


@pytest.mark.parametrize(
    "releases",
    [
        pytest.param((V2, V3, V5), id="without 0.4.0"),
        pytest.param((V4,), id="0.4.0"),
    ],
)
def test_access_rights_disabled_by_a_restore_stay_disabled_after_a_downgrade_or_upgrade(
    releases: tuple[Release, ...],
):
    with empty_cluster() as cluster:
        site = create_rights(cluster)
        admin, (manager,) = site.admin, cluster.managers
        assert try_rights(admin) == {True}
        admin.release = NEW
        restore_newest(site, NEW)
        waiting = admin.json("backup", "rights", "ls")
        assert [right["kind"] for right in waiting] == KINDS

        for release in (*releases, NEW):
            manager.stop()
            stored = (path for path in (manager.base / "data").rglob("*") if path.is_file())
            assert not any(b"alice" in path.read_bytes() for path in stored)
            switch_release(manager, release)
            manager.start()
            here = ("--admin-socket", str(manager.admin_socket))
            assert admin.run("unlock", "--key-file", "bob.key", *here).code != 0
            admin.ok("unlock", "--key-file", str(site.key_file), *here)
            # This writes every record again, with only the fields that the release knows.
            admin.ok("key", "rotate", "--root")
            assert admin.json("audit", "verify")["whole"]
            assert try_rights(admin) == {False}, release
            restore_newest(site, release)
        assert admin.json("backup", "rights", "ls") == waiting

        assert admin.json("upgrade", "finish")["changed"]
        assert admin.json("backup", "rights", "ls") == waiting
        assert try_rights(admin) == {False}
        admin.ok("backup", "rights", "admit", "team", "recovery-key", "unlock-key")
        assert try_rights(admin) == {True}
        assert admin.json("backup", "rights", "ls") == []


def test_access_rights_approved_after_quorum_recovery_survive_a_downgrade() -> None:
    with empty_cluster("etcd") as cluster:
        site = create_rights(cluster)
        admin, (survivor,) = site.admin, cluster.managers
        admin.release = NEW
        site.join_manager(NEW).kill()
        survivor.kill()
        switch_release(survivor, NEW)
        survivor.start()
        here = ("--admin-socket", str(survivor.admin_socket))
        admin.ok("unlock", "--detach", "--key-file", str(site.key_file), *here)
        printed = admin.ok("store", "recover-quorum", "--yes", *here)
        assert [right["kind"] for right in admin.json("backup", "rights", "ls")] == KINDS
        assert try_rights(admin) == {False}

        run_commands(admin, printed)
        survivor.stop()
        site.start(survivor, V2)
        assert try_rights(admin) == {True}
