"""A model of a node that needs no timers, so that its clock can advance in large steps.

The delivery, the program and the health check are models. The code that turns the program's state
into a report, and that remembers failures, is the agent's own.
"""

import contextlib
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

from strongroom.agent.programs.notifications.failed_restarts import FailedRestarts
from strongroom.agent.programs.notifications.notices import ContainerNotices, Notices
from strongroom.agent.programs.restart import PROOF_S
from strongroom.agent.programs.starts import StartRecord, State, load_stamps
from strongroom.cluster.protocol.notices import Notice, read_notice
from strongroom.cluster.protocol.wire import ServiceAssignment, ServiceResult


class Files:
    """The files of the node's only service, with the part of `MountTable` that `Notices` uses."""

    service: ServiceAssignment | None = None

    def __init__(self, directory: Path) -> None:
        self._data = directory / "..data"
        self._data.mkdir(parents=True)
        self.value = ""
        self.stamps: dict[str, str] = {}

    def replace(self, service: ServiceAssignment, value: str) -> None:
        self.service, self.value = service, value
        # Only the stamps matter, and a new name changes them however fast the day is played.
        (self._data / str(len(self.stamps))).touch()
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

    def __init__(
        self, run_dir: Path, now_s: Callable[[], float], works_with: Callable[[str | None], bool]
    ) -> None:
        self._run_dir, self._now_s, self._works_with = run_dir, now_s, works_with
        self.files = Files(run_dir / "files")
        self.value: str | None = None
        """The value with which the program runs, or None while it is down."""
        self._state: State | None = None
        self._started_s = self._changed_s = now_s()
        self._has_logged_in = False
        self.start_agent()

    def start_agent(self) -> None:
        self.is_up = True
        self._failed = FailedRestarts(self._run_dir / "failed", self._now_s)
        self._notices = Notices(
            self._run_dir,
            self.files,
            SimpleNamespace(get_notice=lambda _service_id: ""),
            self._failed,
            ContainerNotices(dict, lambda _matches: ()),
            list_invalid_certificates=set,
        )

    def start_program(self, state: State = "running") -> None:
        self.value, self._started_s, self._has_logged_in = self.files.value, self._now_s(), False
        self._save(state)

    def stop_program(self) -> None:
        self.value = self._state = None
        for record in self._run_dir.glob("programs/*"):
            record.unlink()

    def deliver(self, service: ServiceAssignment, value: str) -> None:
        self.files.replace(service, value)
        self._changed_s = self._now_s()
        if self._state is not None:
            self.start_program("running" if self._state == "crashed" else "starting")

    def advance_program(self) -> None:
        """Let the program catch up with the clock, which has advanced by at least a second."""
        if self._state is None:
            return
        if self.value is None:
            if self._works_with(self.files.value):
                self.start_program("running" if self._state == "crashed" else "failed")
            return
        self._has_logged_in = self._has_logged_in or self._works_with(self.value)
        if not self._has_logged_in:
            self.value = None
            self._save("crashed" if self._state == "running" else "failed")
        elif self._state != "running" and self._now_s() - self._started_s >= PROOF_S:
            self._save("running")
        elif self._state == "starting":
            self._save("unproven")

    def check_health(self) -> bool | None:
        """Return the result of the health command, or None if the files are too new for one."""
        if self._now_s() - self._changed_s < 1:
            return None
        if is_healthy := self._works_with(self.value):
            self._failed.note_proof(self.files.service.service_id)
        return is_healthy

    def find_notice(self) -> Notice:
        """Return what the agent tells the managers about the program."""
        self._notices.look()
        (result,) = self._notices.add_to([ServiceResult(self.files.service.service_id, ())])
        return read_notice(result.notice, result.codes)

    def _save(self, state: State) -> None:
        self._state = state
        service = {"service_id": self.files.service.service_id}
        with contextlib.closing(StartRecord(self._run_dir, service, "model")) as record:
            record.save(state, self.files.stamps)
