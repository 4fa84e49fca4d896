"""A model of a node that needs no timers, so that its clock can advance in large steps.

The delivery, the program and the health check are models. The code that turns the program's state
into a report, and that remembers failures, is the agent's own.
"""

import contextlib
import math
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

from strongroom.agent.programs.notifications.failed_restarts import FailedRestarts
from strongroom.agent.programs.notifications.notices import ContainerNotices, Notices
from strongroom.agent.programs.restart import PROOF_S
from strongroom.agent.programs.starts import StartRecord, State, load_stamps
from strongroom.agent.session.assignments import describe_versions
from strongroom.cluster.protocol.wire import ServiceAssignment, ServiceResult
from tests.search.bad_days.stage import LATE_CRASH_S, Stage


class Files:
    """The files of the node's only service, with the part of `MountTable` that `Notices` uses."""

    service: ServiceAssignment | None = None

    def __init__(self, directory: Path) -> None:
        self._data = directory / "..data"
        self._data.mkdir(parents=True)
        self.value = ""
        self.stamps: dict[str, str] = {}
        self.versions: dict[str, str] = {}

    def replace(self, service: ServiceAssignment, value: str) -> None:
        self.service, self.value = service, value
        before, self.versions = self.versions, describe_versions(service)
        # Only the stamps matter, and a new inode changes them however fast the day is played.
        for name, _ in self.versions.items() - before.items():
            (draft := self._data / ".new").touch()
            draft.replace(self._data / name)
        for name in before.keys() - self.versions.keys():
            (self._data / name).unlink()
        self.stamps = load_stamps(self._data)

    @property
    def mounted(self) -> list[str]:
        return [self.service.service_id]

    def get_mounted(self, _service_id: str) -> ServiceAssignment:
        return self.service

    def mount_of(self, _service_id: str) -> SimpleNamespace:
        return SimpleNamespace(is_complete=True, files=self._data.parent)


class Node:
    """An agent, and a program under `exec --restart-on-change` in a unit that restarts `exec`."""

    def __init__(self, run_dir: Path, now_s: Callable[[], float], stage: Stage) -> None:
        self._run_dir, self._now_s, self._stage = run_dir, now_s, stage
        self.stop_s = 0.0
        self.has_variables = False
        """Whether the program starts under `exec --secrets-as-env`, which does not restart it."""
        self.files = Files(run_dir / "files")
        self.value: str | None = None
        """The value with which the program runs, or None while it is down."""
        self._state: State | None = None
        self._started_s = self._changed_s = now_s()
        self._restarts_at_s = math.inf
        self._stamps: dict[str, str] = {}
        self._versions: dict[str, str] = {}
        self._has_logged_in = self._is_restart = False
        self.start_agent()

    def start_agent(self) -> None:
        self.is_up = True
        self._failed = FailedRestarts(self._run_dir / "failed", self._now_s)
        self._notices = Notices(
            self._run_dir,
            self.files,
            SimpleNamespace(get_notice=lambda _service_id: {}),
            self._failed,
            ContainerNotices(dict, lambda _matches: ()),
            list_invalid_certificates=set,
        )

    def start_program(self, state: State = "running") -> None:
        self.value, self._started_s, self._has_logged_in = self.files.value, self._now_s(), False
        self._stamps, self._versions = self.files.stamps, self.files.versions
        self._restarts_at_s = math.inf
        self._is_restart = state != "running" and not self.has_variables
        self._save("fixed" if self.has_variables else state)

    def stop_program(self) -> None:
        self.value = self._state = None
        for record in self._run_dir.glob("programs/*"):
            record.unlink()

    def deliver(self, service: ServiceAssignment, value: str) -> None:
        before = self.files.stamps
        self.files.replace(service, value)
        self._changed_s = self._now_s()
        if self._state in {None, "fixed"} or self.files.stamps == before:
            return
        if self.stop_s and self._has_logged_in:
            self._restarts_at_s = min(self._restarts_at_s, self._now_s() + self.stop_s)
        else:
            self.start_program("running" if self._state == "crashed" else "starting")

    def advance_program(self) -> None:
        """Let the program catch up with the clock, which has advanced by at least a second."""
        if self._state is None:
            return
        if self._restarts_at_s < math.inf:
            if self._restarts_at_s <= self._now_s():
                self.start_program("starting")
            return
        if self.value is None:
            if self._logs_in(self.files.value, self.files.stamps):
                self.start_program("running" if self._state == "crashed" else "failed")
            return
        self._has_logged_in = self._has_logged_in or self._logs_in(self.value, self._stamps)
        if not (self._has_logged_in or self._is_before_late_crash()):
            self.value = None
            self._save("failed" if self._is_restart else "crashed")
        elif self._state not in {"running", "fixed"} and self._now_s() - self._started_s >= PROOF_S:
            self._save("running")
        elif self._state == "starting":
            self._save("unproven")

    def check_health(self) -> bool | None:
        """Return the result of the health command, or None if the files are too new for one."""
        if self._now_s() - self._changed_s < 1:
            return None
        if is_healthy := self._logs_in(self.value, self._stamps) or self._is_before_late_crash():
            self._failed.note_proof(self.files.service.service_id)
        return is_healthy

    def report(self) -> ServiceResult:
        """Return what the agent tells the managers about the program."""
        self._notices.look()
        (result,) = self._notices.add_to([ServiceResult(self.files.service.service_id, ())])
        return result

    def _logs_in(self, value: str | None, files: dict[str, str]) -> bool:
        return not self._is_broken_by(files) and self._stage.works_with(value)

    def _is_broken_by(self, files: dict[str, str]) -> bool:
        return "extra" in files and self._stage.crashes_with_extra

    def _is_before_late_crash(self) -> bool:
        is_young = self.value is not None and self._now_s() - self._started_s < LATE_CRASH_S
        return self._stage.crashes_late and is_young and not self._is_broken_by(self._stamps)

    def _save(self, state: State) -> None:
        self._state = state
        service = {"service_id": self.files.service.service_id, "versions": self._versions}
        with contextlib.closing(StartRecord(self._run_dir, service, "model")) as record:
            record.save(state, self._stamps)
