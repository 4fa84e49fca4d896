"""Across an upgrade, `secret import` recognises values that an earlier release imported."""

from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.release.releases import NEW, V2, ReleaseCluster


def test_import_recognises_unchanged_values_across_an_upgrade_from_0_2_0() -> None:
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, V2, V2)
        (manager,) = cluster.managers

        def import_values(release, content: str, *flags: str) -> dict[str, str]:
            site.admin.release = release
            lines = site.admin.json("secret", "import", "-", *flags, stdin=content.encode())
            return {line["name"]: line["result"] for line in lines}

        assert import_values(V2, "A=1") == {"a": "created"}
        assert import_values(NEW, "A=1\nB=2") == {"a": "unchanged", "b": "created"}
        manager.stop()
        site.start(manager, NEW)
        assert import_values(NEW, "B=2\nC=3") == {"b": "unchanged", "c": "created"}
        wait_until(lambda: site.admin.run("upgrade", "finish").code == 0, "the upgrade is finished")
        assert import_values(V2, "C=3\nD=4") == {"c": "unchanged", "d": "created"}
        results = import_values(NEW, "A=1\nB=other\nD=4", "--rotate")
        assert results == {"a": "unchanged", "b": "rotated", "d": "unchanged"}
        assert set(import_values(NEW, "A=1\nB=other").values()) == {"unchanged"}
