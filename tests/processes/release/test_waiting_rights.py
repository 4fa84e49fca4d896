"""Rights that a restore by an earlier release suspended give no access until they are admitted."""

import pytest

from tests.harness.release.releases import ReleaseShell
from tests.processes.release.resuming import resume_cluster
from tests.vectors.saved_clusters import list_clusters

pytestmark = pytest.mark.threat("T-136")

IN_THE_GATE = "rights_v0_9_0_parked_finished"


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


@pytest.mark.parametrize(
    "saved",
    [
        pytest.param(saved, marks=[] if saved.name == IN_THE_GATE else [pytest.mark.long])
        for saved in list_clusters("rights_*")
    ],
    ids=str,
)
def test_rights_that_waited_under_an_earlier_release_give_access_only_once_admitted(saved):
    with resume_cluster(saved) as site:
        admin, (manager,) = site.admin, site.cluster.managers
        admin.ok("key", "rotate", "--root")  # writes every record and the seal file again
        manager.stop()
        manager.start()
        admin.refused(3, "unlock", "--key-file=bob.key", f"--admin-socket={manager.admin_socket}")
        manager.unlock(saved.unlock_key)
        waiting = [right["id"] for right in admin.json("backup", "rights", "ls")]
        assert waiting == [right["id"] for right in site.expected["output"]["backup rights ls"]]
        assert try_rights(admin) == {False}

        admin.ok("backup", "rights", "admit", "team", "recovery-key", "unlock-key")
        assert try_rights(admin) == {True}
        assert admin.json("backup", "rights", "ls") == []
        assert admin.json("audit", "verify")["whole"]
