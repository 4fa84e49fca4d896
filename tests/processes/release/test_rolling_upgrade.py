"""An etcd cluster of an earlier release becomes today's, manager by manager, and keeps serving.

The tests are the steps of one upgrade and run in their order.
"""

from collections.abc import Iterator

import pytest

from strongroom.cluster.protocol.errors import Unavailable
from tests.harness.clusters.running import wait_until
from tests.harness.release.comparison import lost
from tests.harness.release.everything import OF_THE_MOMENT, everything
from tests.harness.release.releases import NEW, RELEASED, V1, Release, Shell, Site, of_release
from tests.harness.release.third_party import CredentialServer
from tests.processes.release.fixtures import Tellings

pytestmark = pytest.mark.needs_root


@pytest.fixture(scope="module", params=RELEASED, ids=str)
def earlier(request: pytest.FixtureRequest) -> Release:
    """The release from which the cluster is upgraded."""
    return request.param


@pytest.fixture(scope="module")
def site(told: Tellings, earlier: Release) -> Iterator[Site]:
    """One manager of the earlier release, filled, with an agent of its release."""
    site, _ = told(earlier, earlier, "etcd")
    if earlier is not V1:  # The first story was not typed here.
        site.cluster.create_secret("db-password", b"first")
        site.admin.ok("service", "create", "web", "--secret", "db-password")
    yield site
    for process in (*site.cluster.agents, *site.cluster.managers):
        process.kill()


def test_a_store_on_etcd_is_taken_over_and_given_back(site: Site, earlier: Release) -> None:
    """Every field is there for today's manager, and for the earlier one when that returns."""
    (manager,) = site.cluster.managers
    before = everything(site, earlier)
    site.restart(manager, NEW)
    assert list(lost(before, everything(site, earlier), OF_THE_MOMENT)) == []
    assert site.admin.json("audit", "verify")["whole"]
    site.cluster.create_secret("written-by-today", b"x")
    site.restart(manager, earlier)
    assert list(lost(before, everything(site, earlier), OF_THE_MOMENT | {"secrets"})) == []
    assert site.admin.json("audit", "verify")["whole"]


def test_managers_of_both_releases_serve_one_cluster(site: Site, earlier: Release) -> None:
    """A manager of each joins the earlier one; then that one is upgraded. What one writes, the
    others answer, and the agent gets it from whomever it asks."""
    first = site.cluster.managers[0]
    site.join_manager(NEW)
    site.join_manager(earlier)
    _work_together(site, "old-new-old")
    first.stop()
    site.start(first, NEW)
    _work_together(site, "new-new-old")
    if earlier is not V1:
        _use_format_2(site, earlier, "mixed")


def test_the_upgrade_is_finished_once_every_manager_is_new(site: Site, earlier: Release) -> None:
    """Until then a new format is refused with the name of the one that is not."""
    first, second, last = site.cluster.managers
    site.admin.release = NEW

    def named() -> set[str]:
        said = site.admin.refused(1, "upgrade", "finish")
        return {one.name for one in (first, second, last) if f" {one.name}" in said}

    if earlier.store_format < NEW.store_format:
        # What the first one showed before its upgrade stands for some seconds after its restart.
        wait_until(lambda: named() == {last.name}, "the last one alone is named")
        last.stop()
        assert last.name in site.admin.refused(1, "upgrade", "finish")
    else:
        last.stop()
    site.start(last, NEW)
    wait_until(lambda: site.admin.run("upgrade", "finish").code == 0, "the upgrade is finished")
    assert site.admin.json("upgrade", "finish") == {"format": NEW.store_format, "changed": False}
    _work_together(site, "finished")
    if earlier is not V1:
        _use_format_2(site, earlier, "finished")


def test_a_manager_that_returns_as_the_earlier_release_serves_only_its_format(
    site: Site, earlier: Release
) -> None:
    """Of a newer one it would tell too little: it refuses to open it, and the others go on."""
    last = site.cluster.managers[-1]
    last.stop()
    of_release(last, earlier)
    last.start()
    if earlier.store_format < NEW.store_format:
        assert site.unlock(last, earlier).code != 0
        with pytest.raises(Unavailable):
            site.cluster.call("GET", "/v1/secrets", managers=[last])
        site.cluster.rotate("db-password", b"without it")
    else:
        assert site.unlock(last, earlier).code == 0
        _work_together(site, "downgraded")
    last.kill()
    site.start(last, NEW)
    _work_together(site, "returned")
    assert site.admin.json("audit", "verify")["whole"]


def _use_format_2(site: Site, earlier: Release, stage: str) -> None:
    """Use the features of format 2 on the first manager, and read the result on every manager."""
    admin, cluster = site.admin, site.cluster
    first, (agent,) = cluster.managers[0], cluster.agents
    admin.ok("context", "use", "default", "--manager", first.api)
    label = f"team={stage}"
    admin.ok("team", "create", stage, "--member", "alice", "--grant", f"{label}:control")
    admin.ok("project", "create", stage, "--label", label, "--max-secrets", "5")
    admin.ok(
        "secret", "create", stage, "-", "--label", label, "--generate", "password",
        "--rotate-every", "30d", "--hook", "party", "--overlap", "1d", stdin=stage.encode(),
    )  # fmt: skip
    template = b'<{{ secret "%s" }}>' % stage.encode()
    admin.ok(
        "config", "create", f"{stage}.conf", "-", "--template", "--label", label, stdin=template
    )
    admin.ok(
        "--context", "alice", "service", "create", stage, "--label", label,
        "--secret", stage, "--config", f"{stage}.conf",
    )  # fmt: skip
    admin.ok("secret", "rotate", stage, "--generate")
    value = agent.read(stage, stage)
    assert agent.read(stage, f"{stage}.conf") == b"<%s>" % value
    assert {value, b"initial"} <= CredentialServer(cluster.base).accepted()

    admin.ok("key", "unlock", "add", stage, "--output", f"{stage}.key")
    admin.ok("backup", "key", "create", "--output", f"{stage}-recovery.key")
    admin.ok("key", "rotate", "--root")
    admin.ok("backup", "create", f"{stage}.backup")
    for key in (f"--unlock-key-file={stage}.key", f"--recovery-key-file={stage}-recovery.key"):
        admin.ok("backup", "verify", f"{stage}.backup", key)
    readable = Shell(admin.home, earlier).run("backup", "verify", f"{stage}.backup", key).code == 0
    assert readable == (stage == "mixed" or earlier.store_format == NEW.store_format)

    cluster.create_secret(f"{stage}-last", b"x")  # Later requests wait for its revision.
    for path in (f"/v1/teams/{stage}", f"/v1/configs/{stage}.conf", f"/v1/services/{stage}"):
        *others, last = (cluster.call("GET", path, managers=[one]) for one in cluster.managers)
        assert last.status == 200, last.body
        assert [what for one in others for what in lost(last.body, one.body)] == []


def _work_together(site: Site, stage: str) -> None:
    """Write on each manager, read it on each, and see it arrive on the node."""
    cluster = site.cluster
    for manager in cluster.managers:
        name = f"{stage}-{manager.name}"
        made = cluster.call("POST", f"/v1/secrets?name={name}", b"x", managers=[manager])
        assert made.status == 201, made.body
        for reader in cluster.managers:
            found = cluster.call("GET", f"/v1/secrets/{name}", managers=[reader])
            assert found.status == 200, (name, reader.name, found.body)
        value = f"{stage} by {manager.name}".encode()
        rotated = cluster.call(
            "POST", "/v1/secrets/db-password/versions", value, managers=[manager]
        )
        assert rotated.status == 200, rotated.body
        cluster.wait_rollout(rotated.body["rollout"])
        assert cluster.agents[0].read("web", "db-password") == value
