"""The current manager runs on the data directory of an earlier release without losing data."""

import contextlib
import sqlite3

import pytest

from strongroom.cluster.manager.storage.engine_start import SQLITE_FILE
from tests.harness.clusters.running import ManagerProcess, wait_until
from tests.harness.release.comparison import find_regressions
from tests.harness.release.everything import VOLATILE_FIELDS, inspect_all_objects
from tests.harness.release.releases import (
    NEW,
    RELEASED,
    V1,
    Release,
    ReleaseCluster,
    list_releases_up_to,
    switch_release,
)
from tests.harness.release.third_party import CredentialServer
from tests.processes.release.fixtures import ClusterFactory

pytestmark = pytest.mark.needs_root


@pytest.mark.parametrize("earlier", RELEASED, ids=str)
def test_upgrade_keeps_all_data_of_sqlite_store(
    filled_cluster: ClusterFactory, earlier: Release
) -> None:
    """After the upgrade, the test runs `strongroom upgrade finish`. If that changes the store's
    data format, the earlier release must no longer be able to use the store.
    """
    site, _ = filled_cluster(earlier, earlier)
    stories = list_releases_up_to(earlier)
    admin, (manager,), (agent,) = site.admin, site.cluster.managers, site.cluster.agents
    # 0.1.0 gives it uid 65534, which no new service gets.
    admin.ok("service", "create", "nobody", "--secret", "db-password")
    before = inspect_all_objects(site, *stories)
    site.restart(manager, NEW)
    assert (
        list(find_regressions(before, inspect_all_objects(site, *stories), VOLATILE_FIELDS)) == []
    )
    assert admin.json("audit", "verify")["whole"]

    admin.ok("secret", "rotate", "db-password", "-", stdin=b"after the upgrade")
    assert agent.read("web", "db-password") == b"after the upgrade"
    assert agent.read("nobody", "db-password") == b"after the upgrade"
    admin.ok("service", "update", "nobody", "--label-add", "tier=1")
    admin.ok("service", "create", "plain", "--secret", "db-password")
    assert agent.read("plain", "db-password") == b"after the upgrade"
    agent.stop()
    switch_release(agent, NEW)
    agent.start()
    admin.ok("secret", "rotate", "db-password", "-", "--timeout", "60s", stdin=b"both")
    assert agent.read("web", "db-password") == b"both"

    if earlier.store_format < NEW.store_format:
        _finish_and_shut_out(site, earlier)
    else:
        assert admin.json("upgrade", "finish") == {"format": NEW.store_format, "changed": False}
        site.restart(manager, earlier)
        site.restart(manager, NEW)
    admin.ok("secret", "rotate", "db-password", "-", "--timeout", "60s", stdin=b"and on")
    assert [agent.read(name, "db-password") for name in ("web", "nobody")] == [b"and on"] * 2
    if earlier is not V1:  # An urgent rotation also ends the overlap that the story began.
        admin.ok("secret", "rotate", "hooked", "--generate", "--overlap", "0s", "--timeout", "90s")
        assert CredentialServer(site.cluster.base).accepted() == {agent.read("hooked", "hooked")}


def _finish_and_shut_out(site: ReleaseCluster, earlier: Release) -> None:
    admin, (manager,) = site.admin, site.cluster.managers
    before = inspect_all_objects(site, earlier)
    admin.release = NEW
    assert admin.json("upgrade", "finish") == {"format": NEW.store_format, "changed": True}
    admin.release = earlier
    changed = set(find_regressions(before, inspect_all_objects(site, earlier), VOLATILE_FIELDS))
    assert changed <= {f".status.format is {NEW.store_format} and was {earlier.store_format}"}
    admin.release = NEW
    manager.stop()
    switch_release(manager, earlier)
    manager.start()
    held = _load_records(manager)
    assert site.unlock(manager, earlier).code != 0
    assert admin.run("secret", "ls").code == 5
    manager.stop()
    assert _load_records(manager) == held
    site.start(manager, NEW)


@pytest.mark.parametrize("earlier", RELEASED[1:], ids=str)
def test_downgrade_keeps_all_data_if_the_upgrade_was_not_finalised(
    filled_cluster: ClusterFactory, earlier: Release
) -> None:
    """The data includes rotations in progress. If one release rotates a password and the manager
    then switches to the other release, the old password must still be revoked when it is due.
    """
    site, _ = filled_cluster(NEW, earlier)
    admin, (manager,), (agent,) = site.admin, site.cluster.managers, site.cluster.agents
    party = CredentialServer(site.cluster.base)
    in_overlap = {b"initial", agent.read("hooked", "hooked")}
    before = inspect_all_objects(site, *list_releases_up_to(earlier))
    site.restart(manager, earlier)
    now = inspect_all_objects(site, *list_releases_up_to(earlier))
    assert list(find_regressions(now, before, VOLATILE_FIELDS | {"audit query"})) == []
    assert admin.json("audit", "verify")["whole"]

    admin.ok(
        "secret", "create", "brief", "-", "--generate", "password", "--rotate-every", "30d",
        "--hook", "party", "--overlap", "5s", stdin=b"brief",
    )  # fmt: skip
    admin.ok("service", "create", "brief", "--secret", "brief")
    for following in (NEW, earlier):
        admin.ok("secret", "rotate", "brief", "--generate")
        site.restart(manager, following)
        wanted = in_overlap | {agent.read("brief", "brief")}
        wait_until(lambda wanted=wanted: party.accepted() == wanted, "the old one is retired")
    site.restart(manager, NEW)


def _load_records(manager: ManagerProcess) -> list[tuple[object, ...]]:
    """Return all rows, including old revisions, from the SQLite file of a stopped manager."""
    path = manager.base / "data" / "engine" / SQLITE_FILE
    with contextlib.closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
        return database.execute("SELECT * FROM record ORDER BY 1, 2, 3").fetchall()
