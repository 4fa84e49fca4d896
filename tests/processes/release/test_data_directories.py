"""The current manager runs on the data directory of the previous release without losing data."""

import contextlib
import sqlite3

import pytest

from strongroom.cluster.manager.storage.engine_start import SQLITE_FILE
from tests.harness.clusters.running import ManagerProcess
from tests.harness.release.comparison import find_layout_regressions, find_regressions
from tests.harness.release.everything import (
    REKEYED_FIELDS,
    collect_piped_output,
    inspect_all_objects,
)
from tests.harness.release.releases import NEW, PREVIOUS, ReleaseCluster, switch_release
from tests.harness.release.third_party import CredentialServer
from tests.processes.release.fixtures import ClusterFactory

pytestmark = pytest.mark.needs_root


def test_upgrade_keeps_all_data_of_sqlite_store(filled_cluster: ClusterFactory) -> None:
    """A single manager raises the store's format when it is unlocked. From then on, the previous
    release must refuse the store, and leave it unchanged.
    """
    site, _ = filled_cluster(PREVIOUS, PREVIOUS)
    admin, (manager,), (agent,) = site.admin, site.cluster.managers, site.cluster.agents
    before, piped = inspect_all_objects(site), collect_piped_output(admin)
    site.restart(manager, NEW)
    raised = f".status.format is {NEW.store_format} and was {PREVIOUS.store_format}"
    assert list(find_regressions(before, inspect_all_objects(site), REKEYED_FIELDS)) == [raised]
    admin.release = NEW
    for query, text in collect_piped_output(admin).items():
        assert list(find_layout_regressions(piped[query], text)) == [], query
    assert admin.json("audit", "verify")["whole"]

    admin.ok("secret", "rotate", "db-password", "-", stdin=b"after the upgrade")
    assert agent.read("web", "db-password") == b"after the upgrade"
    admin.ok("service", "create", "plain", "--secret", "db-password")
    assert agent.read("plain", "db-password") == b"after the upgrade"
    agent.stop()
    switch_release(agent, NEW)
    agent.start()
    admin.ok("secret", "rotate", "db-password", "-", "--timeout", "60s", stdin=b"both")
    assert agent.read("web", "db-password") == b"both"

    _assert_previous_release_is_shut_out(site)
    admin.ok("secret", "rotate", "db-password", "-", "--timeout", "60s", stdin=b"and on")
    assert agent.read("web", "db-password") == b"and on"
    # An urgent rotation also ends the overlap that the story began.
    admin.ok("secret", "rotate", "hooked", "--generate", "--overlap", "0s", "--timeout", "90s")
    assert CredentialServer(site.cluster.base).accepted() == {agent.read("hooked", "hooked")}


def _assert_previous_release_is_shut_out(site: ReleaseCluster) -> None:
    admin, (manager,) = site.admin, site.cluster.managers
    manager.stop()
    switch_release(manager, PREVIOUS)
    manager.start()
    held = _load_records(manager)
    assert site.unlock(manager, PREVIOUS).code != 0
    assert admin.run("secret", "ls").code == 5
    manager.stop()
    assert _load_records(manager) == held
    site.start(manager, NEW)


def _load_records(manager: ManagerProcess) -> list[tuple[object, ...]]:
    """Return all rows, including old revisions, from the SQLite file of a stopped manager."""
    path = manager.base / "data" / "engine" / SQLITE_FILE
    with contextlib.closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
        return database.execute("SELECT * FROM record ORDER BY 1, 2, 3").fetchall()
