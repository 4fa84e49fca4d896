"""Upgrades an etcd cluster manager by manager, while the cluster keeps serving.

The tests are the steps of one upgrade, and must run in order.
"""

from collections.abc import Iterator

import pytest

from strongroom.cluster.protocol.errors import Unavailable
from tests.harness.clusters.running import wait_until
from tests.harness.release.comparison import find_regressions
from tests.harness.release.everything import VOLATILE_FIELDS, inspect_all_objects
from tests.harness.release.releases import (
    NEW,
    RELEASED,
    V1,
    Release,
    ReleaseCluster,
    ReleaseShell,
    switch_release,
)
from tests.harness.release.third_party import CredentialServer
from tests.processes.release.fixtures import ClusterFactory

pytestmark = pytest.mark.needs_root


@pytest.fixture(scope="module", params=RELEASED, ids=str)
def earlier(request: pytest.FixtureRequest) -> Release:
    """The release from which the cluster is upgraded."""
    return request.param


@pytest.fixture(scope="module")
def site(filled_cluster: ClusterFactory, earlier: Release) -> Iterator[ReleaseCluster]:
    """An etcd cluster with sample data, whose manager and agent run the release `earlier`."""
    site, _ = filled_cluster(earlier, earlier, "etcd")
    if earlier is not V1:  # The first story was not typed here.
        site.cluster.create_secret("db-password", b"first")
        site.admin.ok("service", "create", "web", "--secret", "db-password")
    yield site
    for process in (*site.cluster.agents, *site.cluster.managers):
        process.kill()


def test_etcd_store_keeps_all_data_through_upgrade_and_downgrade(
    site: ReleaseCluster, earlier: Release
) -> None:
    (manager,) = site.cluster.managers
    before = inspect_all_objects(site, earlier)
    site.restart(manager, NEW)
    assert list(find_regressions(before, inspect_all_objects(site, earlier), VOLATILE_FIELDS)) == []
    assert site.admin.json("audit", "verify")["whole"]
    site.cluster.create_secret("written-by-today", b"x")
    site.restart(manager, earlier)
    assert (
        list(
            find_regressions(
                before, inspect_all_objects(site, earlier), VOLATILE_FIELDS | {"secrets"}
            )
        )
        == []
    )
    assert site.admin.json("audit", "verify")["whole"]


def test_old_and_new_managers_serve_the_same_cluster(
    site: ReleaseCluster, earlier: Release
) -> None:
    first = site.cluster.managers[0]
    site.join_manager(NEW)
    site.join_manager(earlier)
    _assert_managers_cooperate(site, "old-new-old")
    first.stop()
    site.start(first, NEW)
    _assert_managers_cooperate(site, "new-new-old")
    if earlier is not V1:
        _use_format_2(site, earlier, "mixed")


def test_upgrade_can_be_finalised_only_when_all_managers_are_upgraded(
    site: ReleaseCluster, earlier: Release
) -> None:
    first, second, last = site.cluster.managers
    site.admin.release = NEW

    def list_outdated_managers() -> set[str]:
        refusal = site.admin.refused(1, "upgrade", "finish")
        return {manager.name for manager in (first, second, last) if f" {manager.name}" in refusal}

    if earlier.store_format < NEW.store_format:
        # The first manager's old release stays on record for a few seconds after its restart.
        wait_until(lambda: list_outdated_managers() == {last.name}, "the last one alone is named")
        last.stop()
        assert last.name in site.admin.refused(1, "upgrade", "finish")
    else:
        last.stop()
    site.start(last, NEW)
    wait_until(lambda: site.admin.run("upgrade", "finish").code == 0, "the upgrade is finished")
    assert site.admin.json("upgrade", "finish") == {"format": NEW.store_format, "changed": False}
    _assert_managers_cooperate(site, "finished")
    if earlier is not V1:
        _use_format_2(site, earlier, "finished")


def test_downgraded_manager_refuses_store_with_newer_format(
    site: ReleaseCluster, earlier: Release
) -> None:
    """An older manager would omit record fields that it does not know, so it must not serve.

    The cluster must keep working without that manager.
    """
    last = site.cluster.managers[-1]
    last.stop()
    switch_release(last, earlier)
    last.start()
    if earlier.store_format < NEW.store_format:
        assert site.unlock(last, earlier).code != 0
        with pytest.raises(Unavailable):
            site.cluster.call("GET", "/v1/secrets", managers=[last])
        site.cluster.rotate("db-password", b"without it")
    else:
        assert site.unlock(last, earlier).code == 0
        _assert_managers_cooperate(site, "downgraded")
    last.kill()
    site.start(last, NEW)
    _assert_managers_cooperate(site, "returned")
    assert site.admin.json("audit", "verify")["whole"]


def _use_format_2(site: ReleaseCluster, earlier: Release, stage: str) -> None:
    """Use the features that need version 2 of the store's data format, such as teams and templates.

    All changes go through the first manager. Assert that every manager then returns the same team,
    template and service.
    """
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
    readable = (
        ReleaseShell(admin.home, earlier).run("backup", "verify", f"{stage}.backup", key).code == 0
    )
    assert readable == (stage == "mixed" or earlier.store_format == NEW.store_format)

    cluster.create_secret(f"{stage}-last", b"x")  # Later requests wait for its revision.
    for path in (f"/v1/teams/{stage}", f"/v1/configs/{stage}.conf", f"/v1/services/{stage}"):
        *others, last = (
            cluster.call("GET", path, managers=[manager]) for manager in cluster.managers
        )
        assert last.status == 200, last.body
        assert [what for other in others for what in find_regressions(last.body, other.body)] == []


def _assert_managers_cooperate(site: ReleaseCluster, stage: str) -> None:
    """Assert that a write through any manager reaches all other managers and the node."""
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
