"""Lets the lab's steps treat containers as if they were local processes.

Containers are found, started and killed by the name of their compose service. All pids are in the
host's pid namespace. A container's *main process* is the process that has pid 1 inside the
container, and is found through the container's cgroup.
"""

import json
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

from strongroom.lab.machine.layout import Layout
from strongroom.lab.machine.processes import Process, Processes, identity_of
from strongroom.lab.terminal.shell import LabError

SERVICES = (
    *("m1", "m2", "m3", "bootstrap", "operator", "node1", "node2"),
    *("red", "red-node2", "blue", "twitter", "third-party"),
)
PROJECT = "strongroom"
ENGINE_TIMEOUT_S = 300.0
BUILD_TIMEOUT_S = 900.0


@dataclass(frozen=True, slots=True)
class _MainProcess:
    """Represents a container's main process where the lab expects a `Popen` object.

    The lab's steps read only `pid`, so no other attribute is needed.
    """

    pid: int


@dataclass(slots=True)
class Container(Process):
    """A container's main process."""

    engine: Engine
    """The container engine that runs this container."""

    @property
    def is_running(self) -> bool:
        """Whether the container is running."""
        return bool(self.engine.inspect(self.name)["State"]["Running"])

    def last_lines(self, count: int = 8) -> list[str]:
        """Return the last lines of the container's log."""
        return self.engine.logs(self.name, count).splitlines()


class Engine:
    """Controls the lab's containers by running the `docker` and `docker-compose` commands."""

    def __init__(self, environment: Mapping[str, str], cwd: Path) -> None:
        self._environment = dict(environment)
        self._cwd = cwd

    def run(
        self,
        *words: str,
        stdin: bytes = b"",
        check: bool = True,
        timeout_s: float = ENGINE_TIMEOUT_S,
    ) -> str:
        """Run a command and return its output; with `check`, raise LabError if it fails."""
        done = subprocess.run(
            words,
            input=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=self._environment,
            cwd=self._cwd,
            timeout=timeout_s,
            check=False,
        )
        said = done.stdout.decode(errors="replace")
        if check and done.returncode:
            raise LabError(f"`{' '.join(words[:3])}` failed with {done.returncode}: {said.strip()}")
        return said

    def build(self, *services: str) -> None:
        """Build the images of these compose services."""
        self.run("docker-compose", "build", "--quiet", *services, timeout_s=BUILD_TIMEOUT_S)

    def container(self, service: str) -> str:
        """Return the id of a compose service's container, whether or not it is running.

        Raises LabError unless the service has exactly one container.
        """
        found = self.run(
            "docker", "ps", "--all", "--quiet", "--no-trunc", *_build_label_filters(service)
        ).split()
        if len(found) != 1:
            raise LabError(f"there are {len(found)} containers of {service}; one is needed")
        return found[0]

    def inspect(self, service: str) -> dict[str, Any]:
        """Return the result of `docker inspect` for a service's container."""
        (found,) = json.loads(self.run("docker", "inspect", self.container(service)))
        return cast("dict[str, Any]", found)

    def logs(self, service: str, count: int | None = None) -> str:
        """Return a container's log, or only its last `count` lines."""
        tail = "all" if count is None else str(count)
        return self.run("docker", "logs", "--tail", tail, self.container(service))

    def pid(self, service: str) -> int:
        """Return the pid of a container's main process on this machine, or 0 if there is none."""
        container = self.container(service)
        for status in Path("/proc").glob("[0-9]*/status"):
            # A process may end while it is looked at.
            with suppress(OSError):
                if container in (status.parent / "cgroup").read_text() and _is_init_process(status):
                    return int(status.parent.name)
        return 0


class Containers(Processes):
    """All containers of the lab, looked up by the name of their compose service."""

    def __init__(self, layout: Layout, environment: Mapping[str, str], engine: Engine) -> None:
        super().__init__(layout, environment)
        self.engine = engine

    def __getitem__(self, name: str) -> Process:
        pid = self.engine.pid(name)
        popen = cast("subprocess.Popen[bytes]", _MainProcess(pid))
        return Container(name, popen, Path("/dev/null"), identity_of(pid), self.engine)

    def __contains__(self, name: str) -> bool:
        return self.engine.pid(name) != 0

    def start(self, name: str, command: Sequence[str]) -> Process:  # the file says how
        """Start the container of the compose service called `name`, unless it is running.

        `command` is ignored, because the compose file defines what the container runs.
        """
        if name not in self:
            self.engine.run("docker", "start", self.engine.container(name))
        return self[name]

    def identities(self) -> dict[str, str]:
        """Map each running compose service to a string that identifies its main process.

        The string has the pid and the start time, so it changes when the container restarts.
        """
        pids = {name: self.engine.pid(name) for name in SERVICES}
        return {name: f"{pid} {identity_of(pid)}" for name, pid in pids.items() if pid}

    def kill(self, name: str) -> None:
        """Kill a container with SIGKILL, to simulate a power cut."""
        self.engine.run("docker", "kill", self.engine.container(name))

    def stop_all(self) -> None:
        """Remove all of the lab's containers and volumes."""
        self.engine.run("docker-compose", "down", "--volumes", "--timeout", "5")


def _build_label_filters(service: str) -> tuple[str, ...]:
    labels = (f"project={PROJECT}", f"service={service}")
    return tuple(f"--filter=label=com.docker.compose.{label}" for label in labels)


def _is_init_process(status: Path) -> bool:
    """Return whether a `/proc/PID/status` file shows pid 1 in the innermost pid namespace."""
    for line in status.read_text().splitlines():
        if line.startswith("NSpid:"):
            return line.split()[-1] == "1"
    return False
