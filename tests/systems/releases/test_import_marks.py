"""Values that an earlier release imported are recognised during and after the upgrade."""

from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.release.releases import NEW, V2, Site


def test_marks_of_0_2_0_stay_valid_through_the_upgrade() -> None:
    with empty_cluster() as cluster:
        site = Site.found(cluster, V2, V2)
        (manager,) = cluster.managers

        def imported(release, content: str, *flags: str) -> dict[str, str]:
            site.admin.release = release
            lines = site.admin.json("secret", "import", "-", *flags, stdin=content.encode())
            return {one["name"]: one["result"] for one in lines}

        assert imported(V2, "A=1") == {"a": "created"}
        assert imported(NEW, "A=1\nB=2") == {"a": "unchanged", "b": "created"}
        manager.stop()
        site.start(manager, NEW)
        assert imported(NEW, "B=2\nC=3") == {"b": "unchanged", "c": "created"}
        wait_until(lambda: site.admin.run("upgrade", "finish").code == 0, "the upgrade is finished")
        assert imported(V2, "C=3\nD=4") == {"c": "unchanged", "d": "created"}
        results = imported(NEW, "A=1\nB=other\nD=4", "--rotate")
        assert results == {"a": "unchanged", "b": "rotated", "d": "unchanged"}
        assert set(imported(NEW, "A=1\nB=other").values()) == {"unchanged"}
