"""Measures the time, processor time and memory that backup and restore of a large store need."""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from bench.rows import Row
from bench.targets import (
    BACKUP,
    RESTORE,
    RESTORE_MEMORY,
    RESTORE_ON_ETCD,
    RESTORE_ON_ETCD_MEMORY,
)
from bench.testbed import Size, read_processor_s
from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import ManagerProcess, running_cluster
from tests.search.scale.filling import fill_store

IDLE_SHARE: Final = 0.04
"""A manager that uses less than this share of a processor has finished its start-up checks."""
_RESTORES: Final = (
    ("sqlite", RESTORE, RESTORE_MEMORY),
    ("etcd", RESTORE_ON_ETCD, RESTORE_ON_ETCD_MEMORY),
)


def measure_backups(size: Size) -> Iterator[Row]:
    """Measure backup and restore with as many secrets as a long-lived cluster has."""
    count = size.growth_secrets[-1]
    with running_cluster() as cluster:
        (manager,) = cluster.managers
        manager.stop()
        fill_store(manager, cluster.unlock_key, 0, count, seed=1)
        manager.start()
        manager.unlock(cluster.unlock_key)
        shell = CommandLine(cluster.base / "operator", cluster.env)
        key, path = shell.home / "unlock.key", shell.home / "all.backup"
        key.write_text(cluster.unlock_key)
        shell.ok("operator", "renew", "admin", "--admin-socket", str(manager.admin_socket))
        _wait_until_idle(manager)
        yield _measure_command(_format_row_name(BACKUP, count), manager, shell, "create", str(path))
        manager.stop()
        for engine, time_row, memory_row in _RESTORES:
            cluster.engine = engine
            restored = cluster.add_manager()
            yield _measure_command(
                _format_row_name(time_row, count), restored, shell, "restore", str(path),
                "--engine", engine, "--unlock-key-file", str(key),
                "--context", engine, "--admin-socket", str(restored.admin_socket),
            )  # fmt: skip
            yield _measure_excess_memory(
                _format_row_name(memory_row, count), restored, cluster.unlock_key
            )
            restored.stop()


def _format_row_name(row: str, count: int) -> str:
    return row.replace("100000", str(count))


def _measure_command(name: str, manager: ManagerProcess, shell: CommandLine, *words: str) -> Row:
    """Measure a `strongroom backup` command, which may take minutes; return a result row."""
    memory, processor = _read_memory_mb(manager.pid, "VmRSS"), read_processor_s(manager.pid)
    Path(f"/proc/{manager.pid}/clear_refs").write_text("5")  # resets the peak memory
    started = time.perf_counter()
    command = shell.start("backup", *words)
    assert command.child is not None
    assert command.child.wait() == 0, command.text()
    taken = time.perf_counter() - started
    processor = read_processor_s(manager.pid) - processor
    more = _read_memory_mb(manager.pid, "VmHWM") - memory
    note = f"the manager: {processor:.1f} CPU s, {more:.0f} MB more memory than before"
    return Row.of(name, "s", [taken], note=note)


def _measure_excess_memory(name: str, restored: ManagerProcess, unlock_key: str) -> Row:
    """Compare a manager's peak memory after restoring a backup with its memory after a restart."""
    _wait_until_idle(restored)
    peak = _read_memory_mb(restored.pid, "VmHWM")
    restored.stop()
    restored.start()
    restored.unlock(unlock_key)
    _wait_until_idle(restored)
    running = _read_memory_mb(restored.pid, "VmRSS")
    note = f"peak {peak:.0f} MB; restarted and idle {running:.0f} MB"
    return Row.of(name, "MB", [peak - running], note=note)


def _wait_until_idle(manager: ManagerProcess) -> None:
    while True:
        before = read_processor_s(manager.pid)
        time.sleep(2.0)
        if read_processor_s(manager.pid) - before < 2.0 * IDLE_SHARE:
            return


def _read_memory_mb(pid: int, field: str) -> float:
    """Return a process's memory. `field` is "VmRSS" for the current size, "VmHWM" for the peak."""
    status = Path(f"/proc/{pid}/status").read_text()
    (size,) = (line.split()[1] for line in status.splitlines() if line.startswith(field))
    return int(size) / 1024
