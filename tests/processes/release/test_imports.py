"""Tests `secret import` while the command and the managers are of different releases."""

from tests.harness.clusters.running import empty_cluster
from tests.harness.release.releases import NEW, PREVIOUS, ReleaseCluster, ReleaseShell

FILE = b"KEPT=one\nSTALE=two\nLEAKED=three\n"


def import_values(shell, content, *words):
    rows = shell.json("secret", "import", "-", *words, stdin=content)
    return {row["name"]: row["result"] for row in rows}


def count_versions(shell):
    names = shell.ok("secret", "ls", "--quiet").split()
    return {name: len(shell.json("secret", "versions", name)) for name in names}


def test_imports_of_both_releases_undo_no_rotation_across_an_upgrade():
    with empty_cluster("sqlite") as cluster:
        site = ReleaseCluster.initialise(cluster, PREVIOUS, PREVIOUS)
        old, new = site.admin, ReleaseShell(site.admin.home, NEW)
        import_values(old, FILE)
        old.ok("secret", "rotate", "stale", "-", stdin=b"by hand")
        assert "upgrade" in new.refused(1, "secret", "import", "-", stdin=b"OTHER=four\n")

        cluster.managers[0].stop()
        site.start(cluster.managers[0], NEW)
        assert import_values(new, FILE, "KEPT", "LEAKED") == {
            "kept": "unchanged",
            "leaked": "unchanged",
        }
        new.ok("secret", "rotate", "leaked", "-", "--overlap=0s", stdin=b"fresh")
        before = count_versions(new)
        assert before == {"kept": 1, "stale": 2, "leaked": 2}
        for key in ("STALE", "LEAKED"):
            old.refused(1, "secret", "import", "-", key, "--rotate", stdin=FILE)
        new.refused(1, "secret", "import", "-", "--rotate", stdin=FILE)
        import_values(old, FILE, "KEPT", "--rotate")
        assert count_versions(new) == before

        import_values(old, b"KEPT=edited\nSTALE='by hand'\nOTHER=four\n", "--rotate")
        assert count_versions(new) == {**before, "kept": 2, "other": 1}
