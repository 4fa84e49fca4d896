"""Runs Docker Swarm for the comparison: three default managers, and a service with one replica."""

import base64
import contextlib
import itertools
import json
import os
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from bench.load import Request, Target, append_number, start_generator
from bench.peers.engines import IMAGE, PORT, Engine, start_engines
from bench.peers.sides import SERVER, SWARM, Amount, Work
from bench.testbed import VALUE_BYTES
from tests.harness.clusters.running import wait_until

SERVICE: Final = "reader"
TIMEOUT_S: Final = 120.0
MONITOR_NS: Final = 100_000_000
"""How long Swarm monitors a new task after a service update.

The task already has its secret by then, so a low value only shortens the pause between samples.
"""
_READ: Final = (
    "cat /run/secrets/credential >/out/new && mv /out/new /out/value; "
    "trap exit TERM; sleep 100000 & wait"
)


class Swarm:
    """Three Docker daemons that form a swarm."""

    def __init__(self, members: list[Engine]) -> None:
        self.members = members
        self._number = itertools.count()
        self._service = ""

    def form(self) -> None:
        """Initialise the swarm, join the other engines as managers, and start the service."""
        first, *others = self.members
        first.call_api("POST", "/swarm/init", _build_addresses(first))
        token = first.call_api("GET", "/swarm")["JoinTokens"]["Manager"]
        for other in others:
            join = {"RemoteAddrs": [f"{first.address}:{PORT}"], "JoinToken": token}
            other.call_api("POST", "/swarm/join", {**_build_addresses(other), **join})
        self.wait_until_healthy()
        self.out.mkdir()
        spec = self._build_spec(*self._create_secret(b"first"))
        self._service = first.call_api("POST", "/services/create", spec)["ID"]
        wait_until(lambda: self.read() == b"first", "the service reads its secret")

    @property
    def out(self) -> Path:
        """The directory into which the service's container copies its secret."""
        return self.members[0].home / "out"

    def read(self) -> bytes | None:
        """Return the secret value that the service's container last saw, or None if none yet."""
        with contextlib.suppress(FileNotFoundError):
            return (self.out / "value").read_bytes()
        return None

    def wait_until_healthy(self) -> None:
        """Wait until three managers are reachable."""
        wait_until(
            lambda: len(self._list_reachable()) == 3, "three managers of the swarm are reachable"
        )

    def _list_reachable(self) -> list[dict[str, Any]]:
        nodes = self.members[0].call_api("GET", "/nodes")
        known = [node.get("ManagerStatus", {}).get("Reachability") for node in nodes]
        return [node for node, state in zip(nodes, known, strict=True) if state == "reachable"]

    def find_leader(self) -> Engine:
        """Return the leading manager."""

        def find() -> Engine | None:
            for node in self._list_reachable():
                if node["ManagerStatus"].get("Leader"):
                    name = node["Description"]["Hostname"]
                    return next(member for member in self.members if member.name == name)
            return None

        found = wait_until(find, "the swarm has a leader")
        assert found is not None
        return found

    def rotate(self, value: bytes) -> None:
        """Replace the service's secret with a new secret, since Swarm's secrets are immutable."""
        member = self.members[0]
        secret = self._create_secret(value)
        version = member.call_api("GET", f"/services/{self._service}")["Version"]["Index"]
        path = f"/services/{self._service}/update?version={version}"
        member.call_api("POST", path, self._build_spec(*secret))

    def is_updated(self) -> bool:
        """Return whether the Swarm service's update has finished, and its old task has ended."""
        service = self.members[0].call_api("GET", f"/services/{self._service}")
        completed = service.get("UpdateStatus", {}).get("State") in {None, "completed"}
        return completed and len(self.members[0].call_api("GET", "/containers/json")) == 1

    def _create_secret(self, value: bytes) -> tuple[str, str]:
        name = f"credential-{next(self._number)}"
        body = {"Name": name, "Data": base64.b64encode(value).decode()}
        return str(self.members[0].call_api("POST", "/secrets/create", body)["ID"]), name

    def _build_spec(self, secret_id: str, secret_name: str) -> dict[str, Any]:
        file = {"Name": "credential", "UID": "0", "GID": "0", "Mode": 0o440}
        container = {
            "Image": IMAGE,
            "Command": ["/bin/sh", "-c", _READ],
            "Secrets": [{"File": file, "SecretID": secret_id, "SecretName": secret_name}],
            "Mounts": [{"Type": "bind", "Source": f"/srv/{self.members[0].name}/out",
                        "Target": "/out"}],
        }  # fmt: skip
        where = {"Constraints": [f"node.hostname=={self.members[0].name}"]}
        return {
            "Name": SERVICE,
            "TaskTemplate": {"ContainerSpec": container, "Placement": where},
            "Mode": {"Replicated": {"Replicas": 1}},
            "UpdateConfig": {"Parallelism": 1, "Order": "start-first", "Monitor": MONITOR_NS},
        }


class SwarmSide:
    """Runs the compared operations on Docker Swarm."""

    name: Final = SWARM
    notes: Final[Mapping[Work, str]] = {
        Work.CREATE_ALONE: "unix socket, no TLS to the caller, no audit",
        Work.CREATE_TOGETHER: "unix socket, no TLS to the caller, no audit",
        Work.CREATE_AT_LEADER: "unix socket, no TLS to the caller, no audit",
        Work.ROTATE: "new secret and service update, start-first: the task is replaced",
        Work.LOSE_LEADER: "defaults; writes try both survivors",
    }

    def __init__(self, swarm: Swarm) -> None:
        self._swarm = swarm
        self._number = itertools.count()
        self._measure_rate("listed", [member.socket for member in swarm.members], 16, 999)

    def sample(self, work: Work, amount: Amount) -> float | None:
        """Run the operation `work` on Swarm; return its rate or duration, or None for reads."""
        name = f"peer-{next(self._number)}"
        match work:
            case Work.CREATE_ALONE:
                leader_only = [self._swarm.find_leader().socket]
                return self._measure_rate(name, leader_only, 1, max(amount.creates // 10, 30))
            case Work.CREATE_TOGETHER:
                every = [member.socket for member in self._swarm.members]
                return self._measure_rate(name, every, 64, amount.creates)
            case Work.CREATE_AT_LEADER:
                return self._measure_rate(
                    name, [self._swarm.find_leader().socket], 64, amount.creates
                )
            case Work.ISSUE:
                return None
            case Work.ROTATE:
                return self._time_rotation()
            case Work.LOSE_LEADER:
                return self._time_failover()
            case Work.LIST:
                started = time.perf_counter()
                assert len(self._swarm.members[0].run_docker("secret", "ls").splitlines()) > 999
                return (time.perf_counter() - started) * 1_000

    def processes(self) -> Mapping[str, Sequence[int]]:
        """Return the process ids of the Docker daemons. Swarm has no separate agent."""
        return {SERVER: [member.pid for member in self._swarm.members]}

    def _measure_rate(self, prefix: str, sockets: list[Path], callers: int, count: int) -> float:
        value = base64.b64encode(os.urandom(VALUE_BYTES)).decode()
        body = json.dumps({"Name": append_number(f"{prefix}-"), "Data": value}).encode()
        target = Target(
            tuple(f"unix:{path}" for path in sockets), headers={"content-type": "application/json"}
        )
        request = Request("POST", "/secrets/create", body)
        with start_generator(target, request, callers, processes=min(callers, 2)) as generator:
            return generator.run_round(count).rate

    def _time_rotation(self) -> float:
        value = base64.b64encode(os.urandom(VALUE_BYTES * 3 // 4))
        started = time.perf_counter()
        self._swarm.rotate(value)
        while self._swarm.read() != value:
            if time.perf_counter() - started > TIMEOUT_S:
                raise AssertionError("the swarm's service did not read the rotated secret")
            time.sleep(0.001)
        taken = time.perf_counter() - started
        # Ending the old task takes processor time, which must not fall into another side's turn.
        wait_until(self._swarm.is_updated, "the service's update is complete")
        return taken

    def _time_failover(self) -> float:
        leader = self._swarm.find_leader()
        others = [member for member in self._swarm.members if member is not leader]
        body = {"Name": f"after-{next(self._number)}", "Data": "d3JpdHRlbg=="}
        started = time.perf_counter()
        leader.kill()
        for member in itertools.cycle(others):
            if _try_write(member, body):
                break
            if time.perf_counter() - started > TIMEOUT_S:
                raise AssertionError("the swarm takes no write after its leader's end")
            time.sleep(0.005)
        taken = time.perf_counter() - started
        leader.start()
        self._swarm.wait_until_healthy()
        return taken


def _try_write(member: Engine, body: dict[str, str]) -> bool:
    try:
        member.call_api("POST", "/secrets/create", body, timeout_s=2.0)
    except OSError as error:
        return "already exists" in str(error)  # an attempt that timed out has succeeded
    return True


def _build_addresses(engine: Engine) -> dict[str, str]:
    address = f"{engine.address}:{PORT}"
    return {"ListenAddr": address, "AdvertiseAddr": address}


@contextlib.contextmanager
def start_swarm() -> Iterator[SwarmSide]:
    """Yield a running Docker Swarm. Raises CannotRun if this machine lacks a prerequisite."""
    with start_engines() as members:
        formed = Swarm(members)
        try:
            formed.form()
            yield SwarmSide(formed)
        except BaseException:
            for member in members:
                sys.stderr.write(f"--- {member.name}\n{member.read_log()}\n")
            raise
