"""Cuts the power at each step of a restore, a migration or a quorum recovery.

The new engine receives its copy without disk syncs. After a cut, the manager must have either its
old state or the whole copy, and the command must work again. Run this in a private mount namespace.
"""

from typing import Final

from tests.harness.clusters.running import wait_until
from tests.harness.clusters.store_copies import (
    MIGRATION,
    RECOVERY,
    RESTORE,
    RESTORE_ON_ETCD,
    SECRET,
    PreparedCopy,
    prepare_copy,
)
from tests.search.faults.disks import LoopDisk

LINKS: Final = 1_500
"""Enough audit links for etcd to write a snapshot, and for SQLite to empty its log."""
_RESTORE_STEPS: Final = ("starting the engine", "comparing", "removing the", "opening the store")
STEPS: Final = {
    RESTORE: _RESTORE_STEPS,
    RESTORE_ON_ETCD: _RESTORE_STEPS,
    MIGRATION: ("copied", "comparing", "switching to etcd", "opening the store"),
    RECOVERY: ("copied", "comparing", "switching to the new engine", "opening the store"),
}
"""The progress messages after which the power is cut. The last comes after the switch."""


def cut_at_each_step(operation: str) -> None:
    """Assert that no power cut during or after `operation` loses data."""
    with prepare_copy(operation, LINKS) as copy:
        disk = LoopDisk(copy.cluster.base / "disk.img", copy.data_dir)
        disk.create()
        try:
            copy.reset()
            switched = []
            for step in STEPS[operation]:
                _cut_after(step, copy, disk)
                switched.append(_check_store(operation, copy))
                if switched[-1]:
                    copy.reset()
            assert not switched[0], "the first cut came too late"
            assert switched[-1], "the copy was in use, and is lost"
            copy.shell.ok(*copy.words, *copy.here)
            copy.sign_in().ok("secret", "create", "later", "-", stdin=b"value")
            disk.cut_power()
            _reboot(copy, disk)
            assert _check_store(operation, copy), "the command had succeeded, and its copy is lost"
            copy.sign_in().ok("secret", "inspect", "later")
        finally:
            copy.manager.kill()
            disk.unmount()


def _cut_after(step: str, copy: PreparedCopy, disk: LoopDisk) -> None:
    command = copy.shell.start(*copy.words, *copy.here)
    wait_until(lambda: step in command.text() or not command.running, step, max_pause_s=0.005)
    disk.cut_power()
    assert step in command.text(), command.text()
    _reboot(copy, disk)
    command.wait()
    command.log.unlink()


def _reboot(copy: PreparedCopy, disk: LoopDisk) -> None:
    copy.manager.kill()
    disk.remount()
    copy.start_manager()


def _check_store(operation: str, copy: PreparedCopy) -> bool:
    """Assert that the manager's store is whole if it serves; return whether that is the copy."""
    state = copy.manager.state()
    if state != "serving":
        assert operation != MIGRATION
        assert state == ("starting" if operation == RECOVERY else "empty")
        return False
    admin = copy.sign_in()
    admin.ok("secret", "inspect", SECRET)
    verified = admin.json("audit", "verify")
    assert verified["whole"]
    assert verified["links"] >= LINKS
    return operation != MIGRATION or admin.json("status")["engine"]["kind"] == "etcd"
