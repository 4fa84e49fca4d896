"""Plays a day on the simulated cluster, with the real manager, agents and command line."""

import asyncio
import contextlib
import shlex
import time
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

from strongroom.agent.programs.monitoring import health
from strongroom.agent.programs.monitoring.health_checks import HealthChecks
from strongroom.agent.programs.starts import State
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.protocol.api.status import Finding
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.simulation.network import MEMBER
from tests.harness.simulation.processes import (
    InProcessCommandLine,
    SimulatedCluster,
    simulated_cluster,
)
from tests.harness.simulation.programs import RestartedProgram
from tests.search.bad_days.database import FIRST
from tests.search.bad_days.days import Setup
from tests.search.bad_days.stage import LATE_CRASH_S, PERIOD_S, SLOW_STOP_S, Stage

QUIET_S = 70
STEP_S = 0.5


class Program(RestartedProgram):
    """Takes its behaviour from the stage at each start, and can have its secret in a variable."""

    def __init__(self, stage: Stage, run_dir: Path, service_id: str, file: Path) -> None:
        super().__init__(run_dir, service_id, file, self.logs_in)
        self.crashes_with = lambda value: not self.logs_in(value)
        self.has_variables = self._has_extra = False
        self._stage = stage

    def logs_in(self, value: str | None) -> bool:
        is_broken = self._has_extra and self._stage.crashes_with_extra
        return not is_broken and self._stage.works_with(value)

    async def _run_once(self, state: State) -> State:
        self._has_extra = self._file.with_name("extra").exists()
        is_late = self._stage.crashes_late and not self._stage.has_bad_update()
        self.crash_after_s = LATE_CRASH_S if is_late else STEP_S
        if not self.has_variables:
            return await super()._run_once(state)
        stamps, self.password = self._load_stamps(), self._file.read_text()
        self._save("fixed", stamps)
        await asyncio.sleep(self.crash_after_s)
        if self.crashes_with(self.password):
            return await self._crash(stamps)
        return await asyncio.Future()


class SimulatedStage(Stage):
    def __init__(self, setup: Setup, cluster: SimulatedCluster) -> None:
        super().__init__(setup)
        self._setup, self._members = setup, cluster.members
        self._agents = {agent.name: agent for agent in cluster.agents}
        self._shell = open_admin_shell(cluster, InProcessCommandLine)
        self._programs: dict[str, Program] = {}
        self._stop_s, self._has_variables = 0.0, False
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self.store = cluster.members.managers["m1"].serving().store

    def deploy(self) -> None:
        hook = "--hook party" if self._setup.has_hook else ""
        check = "--health-cmd /bin/true" if self._setup.has_check else ""
        replicas = f"--replicas {self._setup.nodes}"
        for command in (
            f"secret create db FILE --keep 1 --generate password --rotate-every {PERIOD_S}s {hook}",
            "secret create other FILE",
            "secret create extra FILE",
            f"service create web --secret db --secret other {replicas} {check} --detach",
        ):
            error = self.run(command, FIRST)
            assert not error, error
        for node in self._agents:
            self._start_program(node)
        time.sleep(20)

    async def check_health(self, _basis: health.Basis) -> health.Finding:
        program = self._programs.get(MEMBER.get())
        if program is None or program.password is None:
            return health.Finding(False)
        is_late = self.crashes_late and program.crash_after_s == LATE_CRASH_S
        return health.Finding(program.logs_in(program.password) or is_late)

    def run(self, command: str, value: str) -> str:
        (self._shell.home / "FILE").write_text(value)
        done = self._shell.run(*shlex.split(command))
        assert done.code != 2, (command, done)
        return done.stderr if done.code else ""

    def list_findings(self) -> list[Finding]:
        return [
            finding
            for finding in self._shell.json("status")["findings"]
            if {named["kind"] for named in finding["objects"]} & {"service", "secret", "rollout"}
        ]

    def read_files(self) -> list[str]:
        return [agent.read("web", "db").decode() for agent in self._agents.values()]

    def ask_programs(self) -> list[str | None]:
        return [self._ask_program(node) for node in self._agents]

    def switch_program(self, *, on: bool) -> None:
        if on:
            self._start_program("n1")
            return
        self._tasks.pop("n1").cancel()
        del self._programs["n1"]
        for record in self._agents["n1"].base.glob("run/programs/*"):
            record.unlink()
        time.sleep(1)  # every `exec` has this process's id, so only the gap tells them apart

    def change_program(self, *, stop_s: float = 0.0, has_variables: bool = False) -> None:
        self._stop_s, self._has_variables = stop_s, has_variables
        if program := self._programs.get("n1"):
            program.drain_s = stop_s or STEP_S

    def switch_agent(self, *, on: bool) -> None:
        if on:
            self._agents["n1"].start()
        else:
            self._agents["n1"].stop()

    def skip(self, seconds: float) -> None:
        if seconds <= SLOW_STOP_S:
            time.sleep(seconds)  # a program's timers ignore the calendar
        else:
            self._members.clock.move_calendar(seconds)

    def settle(self) -> None:
        for _ in range(10):
            files = self.read_files()
            time.sleep(QUIET_S)
            if self.read_files() == files:
                return
        raise AssertionError("the files keep changing")

    def _ask_program(self, node: str) -> str | None:
        return self._programs[node].password if node in self._programs else None

    def _start_program(self, node: str) -> None:
        agent, service = self._agents[node], self.store.view.service_by_name("web").record
        program = Program(self, agent.base / "run", service.id, agent.mount("web") / "db")
        program.drain_s, program.has_variables = self._stop_s or STEP_S, self._has_variables
        self._programs[node] = program
        self._tasks[node] = self._members.loop.create_task(program.run())


@contextlib.contextmanager
def open_simulated_stage(setup: Setup) -> Iterator[Stage]:
    def has_one_password(_directory: Hooks, name: str) -> bool:
        return stage.database.has_one_password(name)

    with (
        # First, because a manager binds this method when it starts.
        mock.patch.object(Hooks, "has_one_password", has_one_password),
        # OpenSSL reads the real date, so the calendar needs room to move forward.
        simulated_cluster(agents=setup.nodes, start_s=time.time() - 5 * PERIOD_S) as cluster,
    ):
        stage = SimulatedStage(setup, cluster)
        # Simulated time does not wait for child processes, so hooks and checks are in memory.
        methods = ("check", "listed", "call", "test")
        hook = {name: getattr(stage.database, name) for name in methods}
        with (
            mock.patch.multiple(Hooks, **hook),
            mock.patch.object(HealthChecks, "_check", stage.check_health),
        ):
            stage.deploy()
            yield stage
