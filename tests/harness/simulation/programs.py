"""Simulates a program under `exec --restart-on-change` that logs in with its secret.

It writes the status file that `exec` would write, from which the real agent learns the program's
state. That file is named after the process, so a node can have only one such program.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable
from pathlib import Path
from typing import Final

from strongroom.agent.programs.restart import PROOF_S, RETRY_S, STARTING_S, find_proof_s
from strongroom.agent.programs.starts import StartRecord, State, load_stamps

PERIOD_S: Final = 0.5
CRASH_AFTER_S: Final = 4.0


class RestartedProgram:
    """A simulated program that reads its password at start, and restarts after a change."""

    def __init__(
        self, run_dir: Path, service_id: str, file: Path, log_in: Callable[[str], bool]
    ) -> None:
        self.drain_s = 8.0
        self.restart_s = 3.0
        """The delay before a restart after a crash, like systemd's `RestartSec`."""
        self.crashes_with: Callable[[str], bool] = lambda _password: False
        self.crash_after_s = CRASH_AFTER_S
        self.password: str | None = None
        """The password that the program uses, or None while it is not running."""
        self.refused: set[str] = set()
        """The passwords with which a login has failed."""
        self._run_dir, self._service_id, self._file = run_dir, service_id, file
        self._log_in = log_in

    async def run(self) -> None:
        state: State = "running"
        while True:
            try:
                state = await self._run_once(state)
            except FileNotFoundError:  # it starts anew when its node has the service again
                state = await self._end(PERIOD_S)

    async def _run_once(self, state: State) -> State:
        """Simulate one run of the program, and return the state in which the next run starts."""
        stamps, password = self._load_stamps(), self._file.read_text()
        self.password = password
        age_s, stops_at_s, saved = 0.0, math.inf, None
        end = self._crash if state == "running" else self._fail
        while age_s < stops_at_s:
            if saved != state:
                self._save(saved := state, stamps)
            # Stories try the password in the file at each observation anyway.
            if (age_s == 0 or stops_at_s < math.inf) and not self._log_in(password):
                self.refused.add(password)
            await self._pause()
            age_s += PERIOD_S
            if self._load_stamps() != stamps:
                stops_at_s = min(stops_at_s, age_s + self.drain_s)
            elif age_s == self.crash_after_s and self.crashes_with(password):
                return await end(stamps)
            elif age_s >= (find_proof_s(self.crash_after_s) if state == "failed" else PROOF_S):
                state = "running"
            elif state == "starting" and age_s >= STARTING_S:
                state = "unproven"
        return "starting"

    async def _end(self, pause_s: float) -> State:
        """Simulate that `exec` exits, and that systemd restarts it after `pause_s`."""
        self.password = None
        for record in self._run_dir.glob("programs/*"):
            record.unlink()
        await asyncio.sleep(pause_s)
        return "running"

    async def _crash(self, stamps: dict[str, str]) -> State:
        """Simulate a crash at the program's first start, and give the agent time to notice it."""
        self.password = None
        self._save("crashed", stamps)
        await asyncio.sleep(PERIOD_S)
        return await self._end(self.restart_s)

    async def _fail(self, stamps: dict[str, str]) -> State:
        self.password = None
        self._save("failed", stamps)
        for _ in range(round(RETRY_S / PERIOD_S)):
            await self._pause()
            if self._load_stamps() != stamps:
                return "starting"
        return "failed"

    async def _pause(self) -> None:
        await asyncio.sleep(PERIOD_S)
        if not (self._run_dir / "programs").exists():
            raise FileNotFoundError  # the node has lost power

    def _load_stamps(self) -> dict[str, str]:
        return load_stamps(self._file.with_name("..data"))

    def _save(self, state: State, stamps: dict[str, str]) -> None:
        service = {"service_id": self._service_id}
        with contextlib.closing(StartRecord(self._run_dir, service, "stand-in")) as record:
            record.save(state, stamps)
