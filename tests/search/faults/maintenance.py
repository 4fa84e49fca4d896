"""Simulates an admin who creates backups and rotates keys and CAs during a fault-injection run.

Any command may fail, but a command that reported success must have taken effect. Every rotation
must finish after the faults are healed.
"""

import json
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from strongroom.cluster.backup.reading import read_cover
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from tests.search.faults.admin_shell import AdminShell
from tests.search.faults.backups import Backup
from tests.search.faults.cluster import FaultManager
from tests.search.faults.workload import join_thread

BACKUP: Final = "backup"
UNLOCK_KEY: Final = "rotate-unlock-key"
ROTATIONS: Final = {
    "rotate-record-key": ("key", "rotate"),
    "rotate-root-key": ("key", "rotate", "--root", "--again", "--detach"),
    "rotate-control-ca": ("ca", "rotate", "control", "--detach"),
    "rotate-workload-ca": ("ca", "rotate", "workload", "--detach"),
}
MAINTENANCE: Final = (BACKUP, UNLOCK_KEY, *ROTATIONS)
ROTATED_KEY: Final = "shift"
"""The name of an additional unlock key, which the simulated admin rotates.

The cluster's original unlock key never changes, so the managers can always be unlocked.
"""
BACKUP_PAUSE_S: Final = (4.0, 16.0)
ROTATION_PAUSE_S: Final = (1.0, 6.0)
INCREMENTS: Final = 0.6
"""The fraction of backups that are incremental instead of full."""
REST_S: Final = 300.0
"""How long rotations may take to finish after all faults are healed."""


@dataclass(slots=True)
class Maintenance:
    """Runs backups and key rotations in two threads, so that they sometimes overlap."""

    admin: AdminShell
    kinds: Sequence[str]
    seed: int
    began: float
    backups: list[Backup] = field(default_factory=list)
    done: Counter[str] = field(default_factory=Counter)
    failed: Counter[str] = field(default_factory=Counter)
    failures: list[str] = field(default_factory=list)
    _keys: list[Path] = field(default_factory=list)
    """The files of the unlock keys created so far, including keys from failed commands."""
    _acknowledged_key: int = 0
    """The index in `_keys` of the newest unlock key that was added or rotated successfully."""
    _stop: threading.Event = field(default_factory=threading.Event)
    _threads: list[threading.Thread] = field(default_factory=list)

    def prepare(self) -> None:
        """Add the unlock key that will be rotated, and create the first backup."""
        if UNLOCK_KEY in self.kinds:
            assert self._write_unlock_key("add"), self.admin.log[-1]
        if BACKUP in self.kinds:
            assert self._create_backup(None), self.admin.log[-1]

    def start(self) -> None:
        for name, act in (("backups", self._back_up), ("key rotations", self._rotate)):
            thread = threading.Thread(target=self._run, args=(name, act), name=name, daemon=True)
            self._threads.append(thread)
            thread.start()

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            join_thread(thread, self.failures)

    def has_done_each(self) -> bool:
        """Return whether each kind of backup or rotation in `self.kinds` has succeeded at least
        once.

        The initial backup, made before any fault was injected, does not count.
        """
        counts = {**self.done, BACKUP: len(self.backups) - 1}
        return all(counts.get(kind, 0) > 0 for kind in self.kinds)

    def _run(self, name: str, act: Callable[[random.Random], None]) -> None:
        try:
            act(random.Random(f"{self.seed}/{name}"))
        except Exception as error:  # a broken admin would make a run that proves nothing
            self.failures.append(f"{name} broke: {type(error).__name__}: {error}")
            raise

    def _count(self, kind: str, is_done: bool) -> bool:
        (self.done if is_done else self.failed)[kind] += 1
        return is_done

    def _back_up(self, draw: random.Random) -> None:
        base = self.backups[-1] if self.backups else None
        while BACKUP in self.kinds and not self._stop.wait(draw.uniform(*BACKUP_PAUSE_S)):
            is_written = self._create_backup(base if draw.random() < INCREMENTS else None)
            base = self.backups[-1] if is_written else None

    def _create_backup(self, base: Backup | None) -> bool:
        path = self.admin.shell.home / f"{len(self.backups) + 1}.backup"
        since = ("--since", str(base.files[-1])) if base else ()
        start = time.monotonic() - self.began
        done = self.admin.run("backup", "create", str(path), *since)
        if done.code == 0:
            # After a new root key, the command writes a full backup instead of an increment.
            base = base if read_cover(path).head.base else None
            files = (*(base.files if base else ()), path)
            self.backups.append(Backup(files, start, time.monotonic() - self.began))
        elif path.exists():
            self.failures.append(f"a backup that failed left its file: {done.stderr}")
            path.unlink()
        return self._count("backup-increment" if base else "backup-whole", done.code == 0)

    def _rotate(self, draw: random.Random) -> None:
        kinds = [kind for kind in self.kinds if kind != BACKUP]
        left: list[str] = []
        while kinds and not self._stop.wait(draw.uniform(*ROTATION_PAUSE_S)):
            left = left or draw.sample(kinds, len(kinds))
            if self._try_rotation(left[-1]):
                left.pop()

    def _try_rotation(self, kind: str) -> bool:
        """Start the rotation named by `kind`, and return whether the command succeeded.

        The command also succeeds if that rotation is already in progress. In that case, `self.done`
        does not count the rotation a second time.
        """
        if kind == UNLOCK_KEY:
            return self._count(kind, self._write_unlock_key("rotate"))
        done = self.admin.run(*ROTATIONS[kind], "--format", "json")
        if done.code or json.loads(done.stdout).get("started", True) or not self.done[kind]:
            self._count(kind, done.code == 0)
        return done.code == 0

    def _write_unlock_key(self, verb: str) -> bool:
        path = self.admin.shell.home / f"{ROTATED_KEY}-{len(self._keys)}.key"
        done = self.admin.run("key", "unlock", verb, ROTATED_KEY, "--output", str(path))
        if done.code == 0:
            self._acknowledged_key = len(self._keys)
        if path.exists():
            self._keys.append(path)
        return done.code == 0

    def finish_rotations(self, rest: Callable[[float], None]) -> list[str]:
        """Wait for the key and CA rotations to finish, and check the unlock keys.

        Returns a message for each problem. `rest` is called to sleep between polls.
        """
        return await_rotations(self.admin, rest) or _await_none(self._find_wrong_keys, rest)

    def _find_wrong_keys(self) -> Iterator[str]:
        """Check which of the rotated unlock keys still work, and yield a message on a violation.

        Exactly one of the keys in `_keys` must work, and it must be the same on all managers. That
        key must not be older than the last successful rotation. It can be newer, because a command
        that reported failure may still have taken effect.
        """
        if not self._keys:
            return
        managers = self.admin.cluster.fault_managers()
        opening = {
            manager.name: [n for n, key in enumerate(self._keys) if _opens(key, manager)]
            for manager in managers
        }
        first = opening[managers[0].name]
        is_agreed = len(first) == 1 and all(found == first for found in opening.values())
        if not is_agreed or first[0] < self._acknowledged_key:
            yield f"unlock key {self._acknowledged_key} was acknowledged, and these open: {opening}"


def await_rotations(admin: AdminShell, rest: Callable[[float], None]) -> list[str]:
    """Wait until no CA and no root key is being rotated any more.

    `rest(seconds)` is called to sleep between polls. On timeout, returns a message for each
    unfinished rotation.
    """
    return _await_none(lambda: _find_open_rotations(admin), rest)


def _await_none(find: Callable[[], Iterator[str]], rest: Callable[[float], None]) -> list[str]:
    deadline = time.monotonic() + REST_S
    while (found := list(find())) and time.monotonic() < deadline:
        rest(2)
    return found


def _find_open_rotations(admin: AdminShell) -> Iterator[str]:
    rows: list[dict[str, Any]] = admin.cluster.ok("GET", "/v1/authorities")["authorities"]
    for row in rows:
        if row["step"] is not None:
            if any(member["kind"] == "operator" for member in row["waiting"]):
                admin.run("ca", "ls")  # any command renews the admin's certificate
            yield f"a rotation of the {row['role']} authority does not end at rest: {row}"
    root = admin.cluster.ok("GET", "/v1/keys/root")
    if root["step"] is not None:
        yield f"a rotation of the root key does not end at rest: {root}"


def _opens(key_file: Path, manager: FaultManager) -> bool:
    key = UnlockKey.parse(SecretBytes(key_file.read_bytes().strip()))
    try:
        open_seal_file(manager.seal_file, key)
    except ClusterError:
        return False
    return True
