"""`on-change-restart` restarts only the containers that still run with the old files."""

import asyncio
from contextlib import asynccontextmanager, nullcontext
from itertools import groupby, pairwise
from pathlib import Path
from types import SimpleNamespace

import pytest

from strongroom.agent.features.volume_plugin import restarted
from strongroom.agent.features.volume_plugin.containers import Containers
from strongroom.agent.features.volume_plugin.engine import (
    START_TIMEOUT_S,
    ContainerConfig,
    ContainerState,
    HostConfig,
    InspectedContainer,
    ListedContainer,
)
from strongroom.agent.features.volume_plugin.running import Container
from strongroom.agent.features.volume_plugin.volumes import Volume
from strongroom.cluster.protocol.errors import Conflict, NotFound, Unavailable
from strongroom.cluster.protocol.task_states import NoticeCode
from tests.harness.polling import poll_until

VOLUME = Volume(name="shop_red", service="red", restart=True)


@pytest.fixture(autouse=True)
def short_probation(monkeypatch):
    for name, seconds in {"PERIOD_S": 0.001, "PROOF_S": 0.0015, "PROBATION_S": 0.0035}.items():
        monkeypatch.setattr(restarted, name, seconds)


def build_fake_volumes(pids: dict[str, int]) -> SimpleNamespace:
    """Return a fake of the object that tracks the agent's Docker volumes, with one volume in it.

    `pids` maps the name of each container that uses the volume to its process id.
    """
    return SimpleNamespace(
        one_scan=nullcontext,
        containers=lambda _: [
            Container(-1, name, 0, (), Path(f"/proc/{pid}/root")) for name, pid in pids.items()
        ],
        in_use=lambda: [
            (VOLUME, SimpleNamespace(service_id="id-red", files=(), certificate=False))
        ],
        path=lambda _: None,
        held=lambda _: [],
        faults={},
        known={VOLUME.name: VOLUME},
        find=lambda _: VOLUME,
    )


class Node:
    """A test harness for the agent's code that restarts containers when their secrets change.

    It acts as a Docker daemon with the containers `a`, `b` and `c`, and lets the test set the time.
    """

    def __init__(self, run_dir: Path) -> None:
        self.run_dir = run_dir
        self.pids = {"a": 10, "b": 11, "c": 12}
        self.restarted: list[str] = []
        self.exit_codes: dict[str, int] = {}
        self.removed: set[str] = set()
        self.modes: dict[str, HostConfig] = {}
        self.one_off: set[str] = set()
        self.grace_s: int | None = None
        self.requests: list[tuple[str, float]] = []
        """The container and the timeout of each restart request."""
        self.now_s = 0.0
        self.attempts_s: list[float] = []
        self.on_inspect = self.on_restart = lambda _name: None

    async def inspect_container(self, name: str) -> InspectedContainer:
        self.on_inspect(name)
        if name in self.removed:
            raise NotFound("no such container")
        config = ContainerConfig(stdin_once=name in self.one_off, stop_timeout=self.grace_s)
        modes = self.modes.get(name, HostConfig())
        return InspectedContainer(name, self.get_state(name), config, host_config=modes)

    async def restart_container(self, name: str, timeout_s: float) -> None:
        self.requests.append((name, timeout_s))
        self.on_restart(name)
        self.restarted.append(name)
        if name in self.pids:
            self.pids[name] = 100 + len(self.restarted)

    async def list_containers(self, _volumes=None):
        return [
            ListedContainer(name, state=self.get_state(name).status, host_config=modes)
            for name, modes in self.modes.items()
        ]

    def get_state(self, name: str) -> ContainerState:
        if name in self.exit_codes:
            return ContainerState("exited", exit_code=self.exit_codes[name])
        return ContainerState("running")

    def join_networks(self, **owners: str) -> None:
        self.modes |= {name: HostConfig(f"container:{owner}") for name, owner in owners.items()}

    @asynccontextmanager
    async def run_agent(self, *, has_socket=True):
        async with asyncio.TaskGroup() as group:
            self.containers = Containers(
                build_fake_volumes(self.pids),
                self if has_socket else None,
                group,
                lambda: self.now_s,
                lambda: self.attempts_s.append(self.now_s),
                self.run_dir,
            )
            yield
            self.containers.cancel()

    async def change_files(self) -> None:
        self.containers.notify([VOLUME])
        await asyncio.sleep(0)

    async def wait(self, seconds: int) -> None:
        for _ in range(seconds):
            self.now_s += 1
            self.containers.restarts.start_due()
            await asyncio.sleep(0)

    def get_error(self) -> str:
        self.containers.look_now()
        (report,) = self.containers.reports(object())
        return report.volumes[0].error

    def get_notices(self) -> set[str]:
        return {notice for _, notice in self.containers.restarts.list_notices() if notice}

    def fail_start_of_a(self, message: str) -> None:
        def fail(name: str) -> None:
            if name == "a":
                del self.pids[name]
                self.exit_codes[name] = 0
                raise Conflict(message)

        self.on_restart = fail

    async def roll_back(self) -> None:
        self.containers.restarts.on_probation.follow({"red": "earlier files"})
        await self.change_files()
        await poll_until(lambda: not self.get_notices())

    def owes_restart(self) -> bool:
        return ("red", NoticeCode.NOT_RESTARTED) in self.containers.restarts.list_notices()


@pytest.fixture
def node(tmp_path) -> Node:
    return Node(tmp_path)


def refuse_a(name: str) -> None:
    if name == "a":
        raise Conflict("cannot kill it")


def ignore_a(name: str) -> None:
    if name == "a":
        raise Unavailable("no response")


async def test_container_stopped_while_restart_is_queued_is_not_restarted(node) -> None:
    node.on_restart = lambda _: node.pids.pop("c", None)
    async with node.run_agent():
        await node.change_files()
    assert node.restarted == ["a", "b"]


async def test_container_that_stops_just_before_a_planned_restart_is_left_stopped(node) -> None:
    node.on_inspect = lambda _: node.pids.pop("a", None)
    async with node.run_agent():
        await node.change_files()
    assert node.restarted == ["b", "c"]


async def test_container_queued_for_restart_is_restarted_only_once_if_secrets_change_again(node):
    node.on_restart = lambda _: node.restarted == ["a"] and node.containers.notify([VOLUME])
    async with node.run_agent():
        await node.change_files()
    assert sorted(node.restarted) == ["a", "a", "b", "c"]


async def test_failed_container_restart_is_retried_with_backoff(node) -> None:
    node.on_restart = refuse_a
    async with node.run_agent():
        await node.change_files()
        assert node.restarted == ["b", "c"]
        await node.wait(1000)
        pauses_s = [later - earlier for earlier, later in pairwise(node.attempts_s)]
        assert pauses_s == [5, 10, 20, 40, 80, 160, 300, 300]
        assert node.get_error() == "container a was not restarted: cannot kill it"
        assert node.owes_restart()
        node.on_restart = lambda _: None
        await node.wait(1000)
        assert node.get_error() == ""
        assert node.owes_restart() is False
    assert node.restarted == ["b", "c", "a"]


@pytest.mark.parametrize(("grace_s", "needed_s"), [(None, 10), (0, 0), (300, 300), (-1, 10**7)])
async def test_restart_request_outlasts_the_grace_period_of_the_container(node, grace_s, needed_s):
    node.grace_s = grace_s
    async with node.run_agent():
        await node.change_files()
    assert node.requests[0][1] >= needed_s + START_TIMEOUT_S


async def test_request_without_response_is_repeated_only_after_the_grace_period(node) -> None:
    node.grace_s, node.on_restart = 300, ignore_a
    async with node.run_agent():
        await node.change_files()
        node.on_restart = lambda _: None
        await node.wait(100)
        await node.change_files()
        await node.wait(200)
        assert [name for name, _ in node.requests].count("a") == 1
        assert node.owes_restart()
        await node.wait(100)
    assert node.restarted.count("a") == 1


async def test_next_agent_does_not_ask_a_stopping_container_again_and_restarts_its_sidecar(node):
    def stop_agent(_: str) -> None:
        raise asyncio.CancelledError

    node.join_networks(x="a")
    node.grace_s, node.on_restart = 300, stop_agent
    async with node.run_agent():
        await node.change_files()
    node.on_restart = lambda _: None
    async with node.run_agent():
        await node.wait(200)
        assert node.owes_restart()
        node.pids["a"] = 20  # Docker has carried out the first request
        await node.wait(6)
        assert node.owes_restart() is False
    assert [name for name, _ in node.requests] == ["a", "b", "c", "x"]


async def test_one_off_container_is_not_restarted_and_is_reported_until_it_ends(node) -> None:
    node.one_off.add("b")
    async with node.run_agent():
        await node.change_files()
        await poll_until(lambda: node.get_notices() == {NoticeCode.NOT_NOTIFIED})
    async with node.run_agent():
        await node.wait(20)
        assert node.get_notices() == {NoticeCode.NOT_NOTIFIED}
        del node.pids["b"]
        assert node.get_error() == ""
        assert node.get_notices() == set()
    assert node.restarted == ["a", "c"]
    assert node.attempts_s == [0, 1]


async def test_failed_restart_stays_reported_while_a_further_change_tries_again(node) -> None:
    """The managers would revoke the container's password as soon as the report had a gap."""
    node.on_restart = refuse_a
    async with node.run_agent():
        await node.change_files()
        node.containers.notify([VOLUME])
        assert node.get_notices() == {NoticeCode.NOT_RESTARTED, NoticeCode.RESTARTING}
        await node.wait(1)
        assert NoticeCode.RESTARTING not in node.get_notices()
        assert node.owes_restart()


async def test_agent_at_startup_restarts_only_containers_that_still_use_outdated_secrets(node):
    async with node.run_agent():
        node.containers.notify([VOLUME])  # and it stops before its first request
    del node.pids["b"]
    node.pids["c"] = 20
    for is_owed in (True, False):
        async with node.run_agent():
            assert node.owes_restart() is is_owed
            await node.wait(1)
    assert node.restarted == ["a"]


@pytest.mark.parametrize("is_removed", [False, True])
async def test_container_that_fails_to_start_is_reported_until_it_runs_or_is_removed(
    node, is_removed
):
    node.fail_start_of_a("failed to create shim task")
    async with node.run_agent():
        await node.change_files()
        await poll_until(lambda: node.get_notices() == {NoticeCode.RESTART_FAILED})
        await node.roll_back()
        assert "`docker start a`" in node.get_error()
        (node.removed.add if is_removed else node.exit_codes.pop)("a")
        await poll_until(lambda: not node.get_error())
    assert "a" not in node.restarted


async def test_container_restart_blocked_by_missing_secret_files_is_not_reported_as_failed(node):
    node.fail_start_of_a("strongroom: volume shop_red is held: its lease has ended")
    async with node.run_agent():
        await node.change_files()
        assert node.get_notices() == {NoticeCode.UNPROVEN}
        assert node.attempts_s == [0]


async def test_sidecar_is_restarted_after_its_main_container(node) -> None:
    """A sidecar shares the network of its main container, and loses it when that restarts."""
    node.join_networks(a="y", x="a", y="b")
    async with node.run_agent():
        await node.change_files()
    assert node.restarted == ["b", "y", "a", "x", "c"]


@pytest.mark.threat("T-215")
async def test_sidecar_containers_are_not_restarted_unnecessarily_when_secrets_change(node):
    """A sidecar needs no restart if it is a one-off job, is stopped, or still has its network."""
    node.join_networks(job="a", stopped="a", b="owner", behind="b", via_host="c", x="y", y="x")
    node.modes["c"] = HostConfig("host")
    node.one_off.add("job")
    node.exit_codes["stopped"] = 137
    async with node.run_agent():
        await node.change_files()
    assert node.restarted == ["a", "b", "c"]


async def test_sidecar_started_while_its_main_container_restarts_is_restarted_too(node) -> None:
    node.on_restart = lambda _: node.join_networks(x="a")
    async with node.run_agent():
        await node.change_files()
    assert node.restarted == ["a", "x", "b", "c"]


async def test_sidecar_restart_waits_until_main_container_restart_succeeds(node) -> None:
    node.join_networks(x="a")
    node.on_restart = refuse_a
    async with node.run_agent():
        await node.change_files()
        await node.wait(20)
        node.on_restart = lambda _: None
        await node.wait(20)
    assert node.restarted == ["b", "c", "a", "x"]


@pytest.mark.parametrize("error", [Unavailable, Conflict])
async def test_failed_restart_of_a_sidecar_container_is_retried_after_the_agent_restarts(
    node, error
):
    def refuse_sidecars(name: str) -> None:
        if name in node.modes:
            raise error("no")

    node.join_networks(x="a", y="a", z="a")
    node.on_restart = refuse_sidecars
    async with node.run_agent():
        await node.change_files()
        assert node.get_error() == "container x, y, z was not restarted: no"
    node.on_restart = lambda _: None
    node.exit_codes["y"] = 137
    node.removed.add("z")
    async with node.run_agent():
        assert node.owes_restart()
        await node.wait(110 if error is Unavailable else 1)
        assert node.get_error() == ""
        assert node.owes_restart() is False
    assert node.restarted == ["a", "b", "c", "x"]


async def test_sidecar_is_restarted_again_when_main_container_recovers_from_crash(node):
    node.join_networks(x="a")
    async with node.run_agent():
        await node.change_files()
        node.exit_codes["a"] = 1
        await poll_until(lambda: NoticeCode.RESTART_FAILED in node.get_notices())
        del node.exit_codes["a"]
        await poll_until(lambda: not node.get_notices())
    assert node.restarted == ["a", "x", "b", "c", "x"]


async def test_crashed_container_is_still_reported_after_its_secret_is_rolled_back(
    node,
):
    node.modes["b"] = HostConfig(pid_mode="container:a")
    async with node.run_agent():
        await node.change_files()
        node.pids.clear()
        node.exit_codes.update(a=1, b=137, c=137)  # somebody has stopped c
        await poll_until(lambda: NoticeCode.RESTART_FAILED in node.get_notices())
        await node.roll_back()
        assert "`docker start a b`" in node.get_error()


async def test_container_that_agent_cannot_restart_is_reported_until_someone_restarts_it(node):
    async with node.run_agent(has_socket=False):
        await node.change_files()
        assert "--engine-socket" in node.get_error()
        assert node.owes_restart()
        node.pids.update(a=20, b=21, c=22)
        assert node.get_error() == ""
        assert node.owes_restart() is False


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ("running running running running", [""]),
        ("running exited:3 exited:3", [NoticeCode.RESTART_FAILED, ""]),
        ("running exited:143 exited:143", [""]),
        ("running crash running running running running running", [NoticeCode.RESTART_FAILED, ""]),
        (
            "running crash restarting change restarting running running",
            [
                NoticeCode.RESTART_FAILED,
                NoticeCode.UNPROVEN,
                NoticeCode.RESTARTING,
                NoticeCode.UNPROVEN,
                "",
            ],
        ),
        ("exited:3 change exited:3 exited:3", [NoticeCode.RESTART_FAILED, NoticeCode.UNPROVEN, ""]),
    ],
)
async def test_agent_reports_whether_a_container_keeps_running_after_a_restart(
    states, expected, tmp_path
):
    states = f"running running {states}"  # before the restart
    script, crashes, seen = iter(states.replace("change", "change exited").split()), [], []

    async def note_notice(*_: object) -> None:
        seen.append(dict(containers.restarts.list_notices()).get("red", ""))

    async def inspect_container(name: str) -> InspectedContainer:
        await note_notice()
        for word in script:
            if word == "crash":
                crashes.append(word)
            elif word == "change":
                containers.restarts.on_probation.follow({"red": "other files"})
            else:
                status, _, code = word.partition(":")
                state = ContainerState(status, exit_code=int(code or 0))
                return InspectedContainer(name, state, restart_count=len(crashes))
        raise NotFound("no such container")

    engine = SimpleNamespace(
        restart_container=note_notice,
        inspect_container=inspect_container,
        list_containers=Node(tmp_path).list_containers,
    )
    async with asyncio.TaskGroup() as group:
        volumes = build_fake_volumes({"a": 10})
        containers = Containers(volumes, engine, group, lambda: 0.0, lambda: None, tmp_path)
        containers.notify([VOLUME])
        await note_notice()  # the one that goes with the ack
    await note_notice()
    assert [notice for notice, _ in groupby(seen)] == [
        NoticeCode.RESTARTING,
        NoticeCode.UNPROVEN,
        *expected,
    ]


async def test_container_started_after_its_secret_files_arrived_is_not_restarted(node) -> None:
    node.pids.clear()
    async with node.run_agent(has_socket=False):
        await node.change_files()
        assert node.get_error() == ""
