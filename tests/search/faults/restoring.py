"""Destroys the data of all managers, and restores a backup on the first manager.

The first attempts to restore are interrupted by killing that manager.
"""

import shutil
import time
from typing import Final

from tests.harness.clusters.running import TIMEOUT_S
from tests.search.faults.admin_shell import UNLOCK_KEY_FILE, AdminShell
from tests.search.faults.backups import Backup
from tests.search.faults.cluster import FaultCluster, FaultManager
from tests.search.faults.nemesis import Nemesis

KILLS: Final = 2
STEPS: Final = ("checking the file", "starting the engine", "removing the members")
"""The progress messages of `backup restore` after which the manager may be killed."""
AFTER_STEP_S: Final = (0.0, 0.8)


def lose_managers(cluster: FaultCluster, replaced: int) -> None:
    """Kill all managers, and delete their data.

    `replaced` says how many managers the restored cluster will have. That many stay in `cluster`,
    stopped and empty.
    """
    for manager in cluster.fault_managers():
        manager.wanted = False
    for manager in cluster.fault_managers():
        manager.kill()
        manager.disk.remount()  # waits until its engine has ended too
        shutil.rmtree(manager.seal_file.parent)
    del cluster.managers[replaced:]
    cluster.revision = ""
    # As the manual says, the restored cluster gets no hooks at first.
    for manager in cluster.managers:
        manager.argv = [word for word in manager.argv if word not in cluster.manager_flags]


def restore(nemesis: Nemesis, admin: AdminShell, backup: Backup) -> list[str]:
    """Restore `backup` on the first manager, and make the other managers join it.

    To check that a restore is atomic, the test kills the manager during the first attempts. After
    each kill, the manager must be either empty or fully restored.

    Returns a description of each attempt's outcome.
    """
    cluster = nemesis.cluster
    first, *others = cluster.fault_managers()
    words = ["backup", "restore", *map(str, backup.files), "--engine", "etcd"]
    words += ["--unlock-key-file", str(admin.shell.home / UNLOCK_KEY_FILE)]
    words += ["--admin-socket", str(first.admin_socket)]
    first.start()
    attempts = []
    while len(attempts) < KILLS and first.state() == "empty":
        attempts.append(f"{_interrupt(nemesis, admin, words, first)}: {first.state()}")
        nemesis.note(f"restore {attempts[-1]}")
    if first.state() == "empty":
        admin.shell.ok(*words)
        admin.share_credential()
        attempts.append("restored")
    else:
        first.unlock(cluster.unlock_key)
        admin.sign_in(first)
    first.wanted = True
    for manager in others:
        manager.start()
        cluster.join_manager(manager)
        manager.wanted = True
    return attempts


def _interrupt(nemesis: Nemesis, admin: AdminShell, words: list[str], manager: FaultManager) -> str:
    step, loses_power = nemesis.random.choice(STEPS), nemesis.random.random() < 0.5
    (admin.shell.home / "backup.log").unlink(missing_ok=True)
    command = admin.shell.start(*words)
    deadline = time.monotonic() + TIMEOUT_S
    while step not in command.text():
        is_under_way = command.running and time.monotonic() < deadline
        assert is_under_way or step in command.text(), f"restore: {command.text()}"
        time.sleep(0.02)
    time.sleep(nemesis.random.uniform(*AFTER_STEP_S))
    if loses_power:
        manager.disk.cut_power()
    manager.kill()
    code = command.wait()
    admin.log.append(f"strongroom {' '.join(words)}  # exit {code}: {command.text()}")
    manager.disk.remount()
    manager.start()
    assert code or manager.state() != "empty", "a restore was reported as done, and is lost"
    return f"{'power loss' if loses_power else 'kill'} after '{step}'"
