"""Plays the table of removals: what still works afterwards has its reason in the threat model."""

import shutil
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.harness.clusters.running import wait_until
from tests.harness.documentation.printed_commands import run_commands
from tests.processes.attacks.removal_table import ROWS, Removal
from tests.processes.e2e.rights_site import RightsSite, rights_site

THREAT_MODEL = Path(__file__).parents[3] / "docs/threat-model.md"

pytestmark = pytest.mark.needs_root


@contextmanager
def prepared_site(directory: Path):
    """Start two managers, and prepare every row of the table."""
    with rights_site(directory, managers=2, engine="etcd") as site:
        site.shell.env["STRONGROOM_CONTEXT"] = "default"
        yield site, {row.__name__: row(site) for row in ROWS}


def assert_only_explained_attempts_work(
    site: RightsSite, removals: dict[str, Removal], stage: str, *, is_lost: bool = True
):
    """Make every attempt on a store that has lost the removals or, without `is_lost`, has them."""
    # Without this, a cluster that refuses everybody would pass.
    site.add_operator(f"admin-{stage}", "admin")
    site.shell.ok("secret", "ls", "--context", f"admin-{stage}")
    unexplained = [
        f"{row}: {attempt.what}"
        for row, removal in removals.items()
        for attempt in removal.attempts
        if not (attempt.reason or (is_lost and attempt.reason_if_lost)) and attempt.works()
    ]
    assert unexplained == [], stage


def is_replacing_root_key(site: RightsSite) -> bool:
    findings = site.shell.json("status")["findings"]
    return any(finding["code"] == "root_key_being_replaced" for finding in findings)


def recover_quorum(site: RightsSite, data: Path) -> None:
    """Recover the quorum at the first manager, with `data` as its data directory."""
    (manager,) = site.cluster.managers
    manager.kill()
    shutil.rmtree(manager.base / "data")
    data.rename(manager.base / "data")
    manager.start()
    site.shell.ok("unlock", "--detach", "--unlock-key-file", "first.key", *site.as_root)
    site.shell.ok("store", "recover-quorum", "--yes", *site.as_root)
    site.shell.ok("operator", "admit", "admin", *site.as_root)


def test_every_attempt_in_the_table_works_while_nothing_is_removed(tmp_path):
    with prepared_site(tmp_path) as (_, removals):
        for row, removal in removals.items():
            for attempt in removal.attempts:
                assert attempt.works(), (row, attempt.what)


def test_removal_ends_the_access_also_after_a_quorum_recovery_and_a_restore(tmp_path):
    with prepared_site(tmp_path) as (site, removals):
        shell, first = site.shell, site.cluster.managers[0]
        shell.ok("backup", "create", "before.backup")
        first.stop()
        missed_everything = shutil.copytree(first.base / "data", first.base / "earlier-data")
        first.start()
        first.unlock(site.cluster.unlock_key)

        for row, removal in removals.items():
            removal.remove()
            wait_until(lambda: not is_replacing_root_key(site), "the root key is replaced")
            working = [attempt.what for attempt in removal.attempts if attempt.works()]
            assert working == [attempt.what for attempt in removal.attempts if attempt.reason], row
            for attempt in removal.attempts:
                for reason in filter(None, (attempt.reason, attempt.reason_if_lost)):
                    assert f"- **{reason}" in THREAT_MODEL.read_text()
        shell.ok("backup", "create", "after.backup")

        recover_quorum(site, missed_everything)
        assert_only_explained_attempts_work(site, removals, "recovered")

        site.restore("before.backup")
        shell.env["STRONGROOM_CONTEXT"] = "restored"
        assert_only_explained_attempts_work(site, removals, "restored")

        site.restore("after.backup")
        shell.env["STRONGROOM_CONTEXT"] = "restored-2"
        run_commands(shell, shell.ok("backup", "rights", "ls"))
        assert_only_explained_attempts_work(site, removals, "admitted", is_lost=False)
