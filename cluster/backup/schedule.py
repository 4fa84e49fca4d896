"""Creates backups by schedule, on each manager whose configuration has one.

A backup gets its name only after it was verified as before a restore, with the root key that the
manager has anyway. Then the oldest ones are deleted, and a command may store the new one elsewhere.
The manager's record has the time of the last good backup and the reason of a failure, so that every
manager reports them, and a restarted one continues the schedule. Source: docs/how-to/backup.md.
"""

import asyncio
import os
import re
import shutil
from collections.abc import Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

import structlog
from msgspec.structs import replace

from strongroom.cluster.backup.creating import Backups
from strongroom.cluster.backup.reading import OpenBackup, Verification, read_cover
from strongroom.cluster.config import Config
from strongroom.cluster.control.policy import Action, Principal, Resource
from strongroom.cluster.control.requests import Decision, Requests
from strongroom.cluster.control.rules.formats import require_format
from strongroom.cluster.durable import PART, NewFile
from strongroom.cluster.hook import launch
from strongroom.cluster.hook.program import check_directory, check_owned, run_on_file
from strongroom.cluster.protocol.errors import ClusterError, HookFailed, StorageFull
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.seal.keyring import FORMAT_2
from strongroom.cluster.store.records import BackupStatus, Kind, ManagerState
from strongroom.cluster.store.steps import Replace
from strongroom.cluster.store.view import View

log = structlog.get_logger(__name__)

POLL_S: Final = 30.0
RETRY_S: Final = 600.0
"""The time between two attempts after a failure."""
LEFT_BYTES: Final = 64 * 1024 * 1024
"""Left free on the disk if it has the store too: a full one would stop the cluster."""
_TIME: Final = "%Y-%m-%dT%H-%M-%SZ"
_DIGITS: Final = r"\d{4}-\d\d-\d\dT\d\d-\d\d-\d\dZ"


@dataclass(frozen=True, slots=True)
class Schedule:
    """The settings of scheduled backups."""

    every_s: float
    directory: Path
    keep: int
    command: tuple[str, ...]
    manager: str
    """The manager's name, which its files have in theirs: managers may share a directory."""
    data_dir: Path

    @classmethod
    def of(cls, config: Config) -> "Schedule | None":
        """Return the schedule in a manager's configuration, None without one."""
        if config.backup_every is None or config.backup_directory is None:
            return None
        return cls(
            config.backup_every.total_seconds(), config.backup_directory, config.backup_keep,
            config.backup_command, config.name, config.data_dir,
        )  # fmt: skip


class _Made(NamedTuple):
    """A backup in the directory."""

    at: float
    path: Path


@dataclass(slots=True)
class ScheduledBackups:
    """The scheduled backups of this manager."""

    schedule: Schedule | None
    backups: Backups
    requests: Requests
    own: Principal
    """This manager itself."""
    manager_id: ManagerId
    _tried_s: float | None = field(default=None, init=False)
    """When the last attempt began, on the monotonic clock."""
    _unsent: _Made | None = field(default=None, init=False)
    """The last backup until the command has stored it."""

    async def run(self) -> None:
        """Create every backup when it is due; returns soon if there is no schedule."""
        while True:
            if self.schedule is None:
                if await self._record(None):
                    return
            elif self.is_due(self.schedule):
                await self.attempt(self.schedule)
            await asyncio.sleep(POLL_S)

    def is_due(self, schedule: Schedule) -> bool:
        """Return whether a backup is due, and no attempt was made just now."""
        now_s = self.requests.clock.monotonic_s()
        if self._tried_s is not None and now_s - self._tried_s < RETRY_S:
            return False
        status = self._status()
        return status is None or not self._is_recent(status.good_at, schedule)

    async def attempt(self, schedule: Schedule) -> None:
        """Create a backup, or send the last one again, and record the result."""
        self._tried_s = self.requests.clock.monotonic_s()
        before, error = self._status(), ""
        good_at = 0.0 if before is None else before.good_at
        try:
            good_at = await self._back_up(schedule)
        except ClusterError as failure:
            error = failure.message
        except OSError as failure:
            error = f"{schedule.directory}: {failure.strerror}"
        if error:
            log.warning("backup.failed", why=error)
        await self._record(BackupStatus(schedule.every_s, good_at, error))

    def _status(self) -> BackupStatus | None:
        stored = self.requests.store.view.managers.get(self.manager_id)
        return None if stored is None else stored.record.backup

    def _is_recent(self, at: float, schedule: Schedule) -> bool:
        """Return whether a backup of this time is not due again; a time to come is a wrong one."""
        return 0 <= self.requests.clock.now_s() - at < schedule.every_s

    async def _back_up(self, schedule: Schedule) -> float:
        """Return as of when the stored backup is."""
        made = self._unsent
        if (
            made is None
            or not self._is_recent(made.at, schedule)
            or not await asyncio.to_thread(made.path.exists)
        ):
            require_format(self.requests.store.view, FORMAT_2, "a schedule of backups")
            made = self._unsent = await self._create(schedule)
            await asyncio.to_thread(self._delete_old, schedule, made)
        if schedule.command:
            await send(schedule.command, made.path)
        self._unsent = None
        log.info("backup.created", file=made.path.name)
        return made.at

    async def _create(self, schedule: Schedule) -> _Made:
        """Write a new backup, verify it, and give it its name."""
        await asyncio.to_thread(self._delete_incomplete, schedule)
        moment = self.requests.clock.now().strftime(_TIME)
        path = schedule.directory / f"strongroom-{schedule.manager}-{moment}.backup"
        file = await asyncio.to_thread(_NewBackup, path, schedule.data_dir)
        try:
            parts = await self.backups.create(self.own, Action.BACKUP_SCHEDULED)
            async with aclosing(parts):
                async for some in parts:
                    await asyncio.to_thread(file.write, some)
            await asyncio.to_thread(file.flush)
            root_key = self.requests.store.root_key
            backup = await asyncio.to_thread(OpenBackup.with_root_key, (file.part,), root_key)
            steps = Verification(backup).run()
            while await asyncio.to_thread(next, steps, None) is not None:
                pass
            await asyncio.to_thread(file.finish)
        finally:
            await asyncio.to_thread(file.close)
        return _Made(backup.cover.head.at, path)

    def _delete_old(self, schedule: Schedule, newest: _Made) -> None:
        """Delete the oldest backups of this manager."""
        others = sorted(made for made in self._made(schedule, "") if made.path != newest.path)
        for made in others[: max(0, len(others) + 1 - schedule.keep)]:
            made.path.unlink(missing_ok=True)
            log.info("backup.removed", file=made.path.name)

    def _delete_incomplete(self, schedule: Schedule) -> None:
        """Delete what a killed manager left."""
        for made in self._made(schedule, PART):
            made.path.unlink(missing_ok=True)

    def _made(self, schedule: Schedule, suffix: str) -> Iterator[_Made]:
        """Yield this manager's files in the directory, which other clusters may use too."""
        name = re.compile(rf"strongroom-{re.escape(schedule.manager)}-{_DIGITS}\.backup{suffix}")
        for path in schedule.directory.iterdir():
            if name.fullmatch(path.name) is None:
                continue
            try:
                head = read_cover(path).head
            except ClusterError:
                continue  # not a backup that this manager wrote
            if head.cluster_id == self.requests.store.cluster.cluster_id:
                yield _Made(head.at, path)

    async def _record(self, status: BackupStatus | None) -> bool:
        """Write the result into this manager's record; return whether it is there."""

        def decide(view: View) -> Decision:
            stored = view.managers.get(self.manager_id)
            if (
                stored is None
                or stored.record.state is not ManagerState.ACTIVE
                or stored.record.backup == status
            ):
                return Decision((), {})
            require_format(view, FORMAT_2, "a schedule of backups")
            return Decision([Replace(stored, replace(stored.record, backup=status))], {})

        resource = Resource(Kind.MANAGER.value, self.manager_id)
        try:
            await self.requests.admit(self.own, Action.BACKUP_SCHEDULED, resource, decide)
        except ClusterError as error:
            log.warning("backup.not_recorded", code=error.code, reason=error.message)
            return False
        return True


class _NewBackup(NewFile):
    """A backup being written, which leaves room for the store. Blocking: use it in threads."""

    def __init__(self, path: Path, data_dir: Path) -> None:
        super().__init__(path)
        self._data_dir = data_dir
        beside = os.fstat(self.content.fileno()).st_dev == data_dir.stat().st_dev
        self._least_left = LEFT_BYTES if beside else 0

    def write(self, some: bytes) -> None:
        """Write the next part. Raises StorageFull if the store needs the rest of the disk, and
        OSError."""
        disk = os.fstatvfs(self.content.fileno())
        if disk.f_bavail * disk.f_frsize < self._least_left:
            raise StorageFull(
                f"the disk of {self.path.parent} is almost full, and {self._data_dir} is on it; "
                "free space, or put backups on another disk"
            )
        self.content.write(some)


# The command that gets each new backup, such as restic, rclone or ssh. It runs as a hook does:
# without a shell, with PATH as its only variable, and not longer than the manager. It gets
# ciphertext only. Other users must not be able to replace it, because it runs as the manager's
# user.

LIMIT_S: Final = 3_600.0
_COMMAND: Final = "backup_command"


async def send(command: Sequence[str], path: Path, limit_s: float = LIMIT_S) -> None:
    """Run a command with a backup as its standard input.

    Raises HookFailed unless it exits with 0 in time; the log then has the end of its output.
    """
    program = find_program(command[0])
    arguments = [part.replace("{name}", path.name) for part in command[1:]]
    output = bytearray()
    try:
        await run_on_file([str(program), *arguments], path, output, limit_s, _COMMAND)
    except HookFailed as error:
        shown = output.decode(errors="replace")
        log.warning("backup.command_failed", why=error.message, output=shown)
        raise HookFailed(f"{error.message}; the manager's log has its output") from None


def find_program(name: str) -> Path:
    """Return the file of a program. Raises HookFailed if other users could replace it."""
    found = shutil.which(name, path=launch.PATH)
    if found is None:
        raise HookFailed(f"there is no program {name}; name its path in {_COMMAND}")
    program = Path(found).resolve()  # /bin/sh, for example, is a link
    check_directory(program.parent, f"the directory of {_COMMAND}")
    check_owned(program, _COMMAND)
    return program
