"""Runs stories (random sequences of operator actions) on a simulated cluster.

The simulation allows faults to be injected. The Redis server whose passwords are rotated is a real
process.
"""

import asyncio
import contextlib
import hashlib
import itertools
import os
import shutil
import time
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final
from unittest import mock

from websockets.asyncio.client import connect
from websockets.exceptions import WebSocketException

from strongroom.cluster.manager.duties import DUTY
from strongroom.cluster.protocol import dev_paths, wire
from tests.harness.clusters.running import Credential
from tests.harness.fakes.agent_messages import NO_FILES
from tests.harness.security.attacker import build_hello
from tests.harness.simulation.blocking import SimulatedWaits
from tests.harness.simulation.cluster import Cluster
from tests.harness.simulation.processes import InProcessCommandLine, blocking_cluster
from tests.harness.simulation.programs import RestartedProgram
from tests.harness.simulation.skipping_loop import SkippingLoop
from tests.search.stories.model import HOUR, Model, Observation
from tests.search.stories.recovery import Place
from tests.search.stories.redis_server import RedisServer
from tests.search.stories.stage import ACCOUNTS, Stage

BEHIND_S: Final = 16 * HOUR
"""How far in the past the simulated clock starts.

No story advances the clock this far, so simulated time never overtakes real time. The offset is
shorter than the lifetime of a node's certificate, so that certificate is also valid in real time.
"""
_LAGS_S: Final = {"lagging": 2.0, "far-behind": 20.0}
_LATE_WRITES_S: Final = (10.001, 0.0, 12.0)
"""The delays with which three writes commit under the fault "writing-late".

The manager gets no response to any of these writes.

- The first commits just after the manager's timeout.
- The second commits at once.
- The third commits only after the manager has asked for its outcome.
"""
_PROGRAMS: Final = (("n1", "web", "db"), ("n2", "shop", "cache"), ("n3", "shop", "cache"))


class _Redis(RedisServer):
    """A real Redis server that takes no simulated time to start, stop or respond."""

    def __init__(self, base: Path, loop: SkippingLoop, waits: SimulatedWaits) -> None:
        super().__init__(base, ACCOUNTS)
        self._waits = waits
        self.was_stopped = False
        loop.wait_for_server(str(self.socket), self._catch_up)

    def start(self) -> None:
        with self._waits.suspended():
            super().start()

    def kill(self) -> None:
        self.was_stopped = True
        with self._waits.suspended():
            super().kill()

    def _catch_up(self) -> None:
        # Redis serves its clients in rounds. The second response is from a later round than
        # that to any command which was sent before.
        for _ in range(2 * self.running):
            self._send("PING")


class SimulatedStage(Stage):
    pauses_s = (0.5, 1.0, 2.0, 3.0, 4.0)

    def __init__(self, root: Path, cluster: Cluster, redis: _Redis) -> None:
        super().__init__(root, InProcessCommandLine(root / "home"), redis)
        self.programs: dict[Place, RestartedProgram] = {}
        self._running: list[asyncio.Task[None]] = []
        self._cluster = cluster
        self._complete = cluster.loop.run_until_complete
        self._faults: dict[str, tuple[str, contextlib.ExitStack]] = {}
        self._log: list[str] = []
        self._watched: dict[Place, str] = {}
        self._interrupted: set[Place] = set()
        self._refused: set[tuple[str, Credential]] = set()
        cluster.write_log = self._log.append
        cluster.hook_directory = self.write_hooks()
        cluster.loop.before_skip.append(self._look_for_interruptions)

    def start(self, managers: int) -> None:
        self._complete(self._cluster.start(managers))
        self.contexts.save(self._cluster.admin_context._replace(name="admin"))
        for name, life in self._cluster.managers.items():
            self.addresses[name] = life.config.api_address, life.config.join_address
        self.set_up()
        for place in _PROGRAMS:
            self._start_program(*place)

    def _start_program(self, node: str, service: str, account: str) -> None:
        service_id = self.call("GET", f"/v1/services/{service}")["id"]
        file = self._cluster.path(node, service, account)
        log_in = partial(self._log_in, account)
        program = RestartedProgram(self.base / node / "run", service_id, file, log_in)
        self.programs[node, service, account] = program
        self._running.append(self._cluster.loop.create_task(program.run()))

    def _log_in(self, account: str, password: str) -> bool:
        return not self.redis.running or self.redis.logs_in(account, password)

    def close(self) -> None:
        for task in self._running:
            task.cancel()
        super().close()

    # Faults.

    def fail(self, member: str, how: str) -> None:
        self.note(f"{member} is {how}")
        cluster, ending = self._cluster, contextlib.ExitStack()
        self._faults[member] = how, ending
        if how == "isolated":
            ending.enter_context(cluster.isolated(member))
        elif member not in cluster.managers:
            self._complete(cluster.stop_agent(member))
            ending.callback(cluster.start_agent, member)
        elif how == "cut":
            ending.enter_context(cluster.cut_off(member))
        elif how in _LAGS_S:
            cluster.engine(member).lag_s = _LAGS_S[how]
            ending.callback(setattr, cluster.engine(member), "lag_s", 0.0)
        elif how == "writing-late":
            cluster.engine(member).late_writes += _LATE_WRITES_S
            ending.callback(cluster.engine(member).late_writes.clear)
        else:
            self._complete(cluster.stop_manager(member))
            ending.callback(lambda: self._complete(asyncio.wait_for(cluster.unlock(member), 60)))
            if how == "locked":
                cluster.start_manager(member)
            else:
                ending.callback(cluster.start_manager, member)

    def repair(self, member: str) -> None:
        how, ending = self._faults.pop(member)
        self.note(f"{member} is no longer {how}")
        ending.close()

    def set_sync_time(self, seconds: float) -> None:
        self.note(f"each write to the store takes {seconds} s")
        self._cluster.store.sync_s = seconds

    def find_duty_holder(self) -> str | None:
        held = self._cluster.store.duties.get(DUTY.encode())
        names = {row["id"]: row["name"] for row in self.call("GET", "/v1/managers")["managers"]}
        return names[held.value.decode()] if held else None

    # The methods of `Stage`.

    def join(self, node: str) -> None:
        self._complete(self._cluster.stop_agent(node))
        token = self.call("POST", "/v1/tokens", {"role": "worker", "name": node})["token"]
        self._complete(self._cluster.join_node(node, token, self.observed))

    def restart_agent(self, node: str, how: str) -> None:
        self._complete(self._cluster.stop_agent(node))
        if how == "lose_power":
            self._watched = {at: path for at, path in self._watched.items() if at[0] != node}
            for name in ("run", "secrets"):
                shutil.rmtree(self.base / node / name)
                (self.base / node / name).mkdir(mode=0o700)
        self._cluster.start_agent(node)

    def secrets_directory(self, node: str) -> Path:
        return self.base / node / "secrets"

    def list_ended(self) -> list[str]:
        managers = [name for name, life in self._cluster.managers.items() if life.failed.is_set()]
        return managers + [name for name, (task, _) in self._cluster.agents.items() if task.done()]

    def list_healthy(self) -> list[str]:
        return [name for name in self.addresses if name not in self._faults]

    def may_skip_timers(self) -> bool:
        return bool(self.offset_s) or self.redis.was_stopped

    def move_calendar(self, seconds: float) -> None:
        self._cluster.clock.move_calendar(seconds)

    def observe(self, model: Model) -> Observation:
        seen = super().observe(model)
        cut = [name for name, (how, _) in self._faults.items() if how == "cut"]
        listing = frozenset(filter(self._lists_secrets, cut))
        programs = self.programs.items()
        return replace(
            seen,
            interrupted=frozenset(self._interrupted),
            listing_managers=listing,
            programs={place: program.password for place, program in programs},
            failed_logins=frozenset(
                (place, password) for place, program in programs for password in program.refused
            ),
        )

    def note_rest(self, seen: Observation) -> None:
        super().note_rest(seen)
        self._watched = {place: str(self._cluster.path(*place)) for place in seen.files}
        self._interrupted.clear()
        for program in self.programs.values():
            program.refused.clear()

    def _look_for_interruptions(self) -> None:
        self._interrupted.update(
            place for place, path in self._watched.items() if not os.access(path, os.F_OK)
        )

    def _lists_secrets(self, manager: str) -> bool:
        response = self.connect(manager).call(self.credential("admin"), "GET", "/v1/secrets")
        return response.status == 200

    def is_admitted(self, credential: Credential) -> bool:
        async def open_session() -> bool:
            address = f"wss://{self.addresses[self.observed][0]}/v1/session"
            with contextlib.suppress(OSError, WebSocketException):
                async with connect(address, ssl=credential.context(), proxy=None) as session:
                    await session.send(wire.encode(build_hello()))
                    message = wire.decode_from_manager(await session.recv())
                    if isinstance(message, wire.InventoryRequest):
                        await session.send(wire.encode(NO_FILES))
                        message = wire.decode_from_manager(await session.recv())
                    return isinstance(message, wire.Welcome)
            return False

        # A handshake costs as much as a whole observation: each manager refuses only once.
        attempt = self.observed, credential
        if attempt not in self._refused and not self._complete(open_session()):
            self._refused.add(attempt)
        return attempt not in self._refused

    def record(self, line: str) -> None:
        super().record(line)
        self._log.append(f"{self._cluster.loop.time():8.3f} story {line}")

    def save_logs(self, directory: Path) -> None:
        super().save_logs(directory)
        (directory / "cluster.log").write_text("\n".join([*self._log, ""]))


@contextlib.contextmanager
def new_stage(seed: int) -> Iterator[SimulatedStage]:
    """Yield a simulated cluster with three managers, or with five for every third seed."""
    calls = itertools.count()

    def draw_bytes(size: int) -> bytes:
        # Some sizes are those of signatures, which vary: they must not shift later draws.
        return hashlib.shake_128(f"{seed}/{next(calls)}".encode()).digest(size)

    with contextlib.ExitStack() as stack:
        stack.enter_context(mock.patch("os.urandom", draw_bytes))
        start_s = time.time() // HOUR * HOUR - BEHIND_S
        cluster, waits = stack.enter_context(blocking_cluster(seed, start_s))
        root = cluster.root
        (root / dev_paths.CONTEXTS).mkdir(mode=0o700, parents=True)
        stack.enter_context(mock.patch.dict(os.environ, {dev_paths.VARIABLE: str(root)}))
        stage = SimulatedStage(root, cluster, _Redis(root / "redis", cluster.loop, waits))
        stack.callback(stage.close)
        stage.start(5 if seed % 3 == 0 else 3)
        yield stage
