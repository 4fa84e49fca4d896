"""`RunningCluster` and `CommandLine` on the simulated cluster, where waiting takes no real time.

The interface is that of real processes. Members can be stopped and started, but not killed.
"""

import asyncio
import contextlib
import io
import json
import os
import shlex
import sys
import tempfile
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

from strongroom.cluster.cli.main import main
from strongroom.cluster.manager.process import _create_admin_listener
from tests.harness.clusters.command_line import CommandLine, CommandResult
from tests.harness.clusters.running import AgentProcess, ManagerProcess, RunningCluster
from tests.harness.fakes.screen import capture_errors, capture_screen
from tests.harness.simulation.blocking import SimulatedWaits
from tests.harness.simulation.cluster import Cluster
from tests.harness.simulation.network import acting_as
from tests.harness.simulation.skipping_loop import LoopClock, SkippingLoop


class InProcessCommandLine(CommandLine):
    """Runs `strongroom` in this process."""

    def run(self, *words: str, stdin: bytes = b"", program: str = "strongroom") -> CommandResult:
        assert program == "strongroom"
        output, errors, typed = (io.TextIOWrapper(io.BytesIO(data)) for data in (b"", b"", stdin))
        with (
            mock.patch.multiple("sys", stdin=typed, stdout=output, stderr=errors),
            mock.patch.dict(os.environ, self.env, clear=True),
            contextlib.chdir(self.home),
        ):
            try:
                code = main(words)
            except SystemExit as ending:
                code = ending.code
        return CommandResult(
            int(code), *(stream.detach().getvalue().decode() for stream in (output, errors))
        )

    def run_on_terminal(self, line: str) -> tuple[str, str]:
        """Run `strongroom` with the arguments in `line`; return what its two streams show."""
        with (
            mock.patch.dict(os.environ, self.env, clear=True),
            capture_screen(200, TERM="dumb") as output,
            capture_errors() as errors,
            contextlib.chdir(self.home),
            contextlib.suppress(SystemExit),
        ):
            main(shlex.split(line))
        return output.getvalue(), errors.getvalue()


class _Member:
    running = False

    def __init__(self, name: str, base: Path, members: Cluster) -> None:
        self.name, self.base = name, base
        self.data_dir = base / "data"
        self._members = members
        self._complete = members.loop.run_until_complete

    def text(self) -> str:
        return "\n".join(json.dumps(line, default=str) for line in self._members.logs[self.name])


class _Manager(_Member, ManagerProcess):
    def __init__(self, name: str, base: Path, members: Cluster) -> None:
        super().__init__(name, base, members)
        self._config = config = members.new_config(name)
        self.api_port, self.join_port = config.api_listen.port, config.join_listen.port

    def start(self) -> None:
        with acting_as(self.name):
            self._listener, bound = _create_admin_listener(self._members.new_manager(self._config))
            self._serving = self._members.loop.create_task(self._listener.serve(sockets=[bound]))
        self.running = True
        self._complete(asyncio.sleep(0.1))

    def stop(self) -> None:
        self.running = False
        self._complete(self._members.stop_manager(self.name))
        self._listener.stop()
        self._complete(self._serving)
        self.admin_socket.unlink(missing_ok=True)


class _Agent(_Member, AgentProcess):
    @property
    def running(self) -> bool:
        return self.name in self._members.agents and not self._members.agents[self.name][0].done()

    def join(self, token: str, managers: Sequence[str]) -> None:
        self._complete(self._members.enrol_node(self.name, token, managers))

    def start(self) -> None:
        self._members.start_agent(self.name)

    def stop(self) -> None:
        self._complete(self._members.stop_agent(self.name))

    def mount(self, service: str) -> Path:
        return self.base / "secrets" / service


class SimulatedCluster(RunningCluster):
    """A `RunningCluster` on simulated time. Use `members` to inject faults or move the clock."""

    def __init__(self, members: Cluster) -> None:
        super().__init__(members.root, "etcd", dict(os.environ))
        self.members = members

    def _new_manager(self, name: str) -> ManagerProcess:
        return _Manager(name, self.base / name, self.members)

    def _new_agent(self, name: str, flags: Sequence[str]) -> AgentProcess:
        assert not flags
        return _Agent(name, self.base / name, self.members)

    def unlock_all(self) -> None:
        async def unlock_together() -> None:
            await asyncio.gather(*(asyncio.to_thread(m.unlock, self.unlock_key) for m in locked))

        locked = [
            manager for manager in self.managers if manager.running and manager.state() == "locked"
        ]
        self.members.loop.run_until_complete(unlock_together())

    def close(self) -> None:
        for member in (*self.agents, *self.managers):
            member.stop()


@contextlib.contextmanager
def blocking_cluster(seed: int, start_s: float | None) -> Iterator[tuple[Cluster, SimulatedWaits]]:
    """Yield an empty simulated cluster whose event loop runs whenever the caller blocks."""

    async def create_cluster() -> Cluster:
        return Cluster(Path(root), seed, members, LoopClock(start_s))

    members = contextlib.AsyncExitStack()
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm") as root,
        asyncio.Runner(loop_factory=SkippingLoop) as runner,
    ):
        cluster = runner.run(create_cluster())
        waits = SimulatedWaits(cluster.loop, cluster.clock)
        try:
            with waits.installed():
                yield cluster, waits
        finally:
            runner.run(members.aclose())


@contextlib.contextmanager
def simulated_cluster(
    managers: int = 1, agents: int = 0, start_s: float | None = None, **settings: Any
) -> Iterator[SimulatedCluster]:
    """Yield a ready simulated cluster at the date `start_s`, initialised with `settings`."""
    with (
        blocking_cluster(1, start_s) as (members, waits),
        waits.on_plain_sockets(),
        contextlib.closing(SimulatedCluster(members)) as cluster,
    ):
        members.write_log = partial(print, file=sys.stdout)  # not into a command's output
        cluster.initialise(managers, **settings)
        for _ in range(agents):
            cluster.add_agent()
        yield cluster
