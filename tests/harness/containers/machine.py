"""A Docker host on which a manager and an agent run directly, outside containers.

Both start at each boot, before Docker. The agent inherits its plugin socket as it would from
systemd. After a power cut, the manager is locked.
"""

import json
import os
import shlex
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.harness.clusters.running import wait_until

ROOT = Path(os.environ.get("STRONGROOM_ENGINE_ROOT", ""))
DOCKER = ROOT / "usr/bin/docker"
NODE = "n1"
ENGINE_SOCKET = ("--engine-socket", "/run/docker.sock")
PLUGIN_SOCKET = "/run/docker/plugins/strongroom.sock"
HOME = "/srv/machine"
"""The working directory of commands, as a path on the Docker host."""
TIMEOUT_S = 300
_WIPE = """#!/bin/bash
shopt -s dotglob
cd /var/lib || exit
rm -rf --one-file-system docker/{containers,volumes,network} host/{strongroom*,home/*}
"""
"""A boot script that deletes Docker's containers and volumes, and the cluster's data."""
Done = subprocess.CompletedProcess[str]


def fetch_docker_version() -> int:
    words = ["docker", "version", "--format", "{{.Server.Version}}"]
    return int(subprocess.check_output(words, text=True).partition(".")[0])


class DockerHost:
    """The machine of the test's Docker engine, with `strongroom`, `docker` and `docker-compose`."""

    def __init__(self, agent_flags: Sequence[str] = ENGINE_SOCKET) -> None:
        self.agent_flags = tuple(agent_flags)
        self.directory = ROOT / HOME.lstrip("/")
        """The working directory of commands, as a path in the test process."""
        self.unlock_key = Path(os.environ["STRONGROOM_MEMORY"]) / "machine.key"

    # --- commands ---

    def run(self, script: str, stdin: str = "") -> Done:
        """Run lines of bash as root, until one fails."""
        place = HOME if self.directory.exists() else "/"  # a power cut needs no cluster
        argv = ["on-host", "env", "-C", place, "bash", "-o", "pipefail", "-ec", script]
        return subprocess.run(
            argv, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )

    def ok(self, script: str, stdin: str = "") -> str:
        """Run a bash script, assert that it succeeds, and return its stdout."""
        done = self.run(script, stdin)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def json(self, command: str) -> Any:
        """Return what `strongroom COMMAND --format json` prints, whatever its exit code."""
        done = self.run(f"strongroom {command} --format json")
        assert done.stdout, f"{command}\n{done.stderr}"
        return json.loads(done.stdout)

    def state(self, container: str) -> dict[str, Any]:
        """Return a container's `State` from `docker inspect`."""
        return json.loads(self.ok(f"docker inspect --format '{{{{json .State}}}}' {container}"))

    def log(self, program: str) -> str:
        """Return what `manager` or `agent` logged."""
        return (self.directory / f".{program}.log").read_text(errors="replace")

    # --- lifecycle and faults ---

    def install(self) -> None:
        """Wipe the machine, then create a cluster of one manager and one node."""
        self.remove()
        self.create_cluster()

    def create_cluster(self, *, starts_agent: bool = True) -> None:
        """Start a new manager and agent, without touching the Docker daemon."""
        self.directory.mkdir()
        self.start_manager()
        self.ok(
            f"strongroom init --engine sqlite --unlock-key-file {self.unlock_key}\n"
            "strongroom token create --role worker --output /run/token\n"
            f"strongroom-agent join --manager 127.0.0.1:7444 --name {NODE} --token-file /run/token"
        )
        if starts_agent:
            self.start_agent()

    def remove(self) -> None:
        """Remove all containers and volumes, the cluster and its files.

        This reboots the machine, because Docker would wait 15 s per request for the missing plugin.
        """
        boot = ROOT / "etc/on-boot"
        boot.write_text(_WIPE)
        boot.chmod(0o755)
        self.power_cut()
        boot.unlink()
        shutil.rmtree(self.directory, ignore_errors=True)
        self.unlock_key.unlink(missing_ok=True)

    def start_manager(self) -> None:
        """Start the manager. If it already has data, it starts locked."""
        self.ok(self._build_manager_command())
        wait_until(
            lambda: "listen" in self.ok("ss -Hxl src /run/strongroom/admin.sock").lower(),
            "a manager",
        )

    def stop_manager(self, signal: str = "TERM") -> None:
        self._stop("manager", signal)

    def unlock(self) -> None:
        wait_until(
            lambda: self.run(f"strongroom unlock <{self.unlock_key}").returncode == 0, "unlocked"
        )

    def start_agent(self, flags: Sequence[str] | None = None) -> None:
        """Start the agent. If `flags` are given, they also apply after later boots."""
        if flags is not None:
            self.agent_flags = tuple(flags)
        boot = ROOT / "etc/on-boot"
        lines = shlex.quote(f"{self._build_manager_command()}\n{self._build_agent_command()}")
        boot.write_text(
            f"#!/bin/bash\nexec /usr/local/bin/on-host env -C {HOME} bash -ec {lines}\n"
        )
        boot.chmod(0o755)
        self.ok(self._build_agent_command())

    def stop_agent(self, signal: str = "TERM") -> None:
        self._stop("agent", signal)

    def power_cut(self) -> None:
        """Kill all processes, clear the tmpfs mounts, and wait until Docker responds again."""
        before = self.ok("cat /run/docker.pid")
        subprocess.run(["power-cut"], check=False, capture_output=True)
        wait_until(lambda: self.run("cat /run/docker.pid").stdout not in {"", before}, "a boot")
        wait_until(lambda: self.run("docker info").returncode == 0, "the engine", TIMEOUT_S)

    @contextmanager
    def docker_stopped(self) -> Iterator[None]:
        """Stop Docker with SIGTERM, and start it after the block. Files on tmpfs survive."""
        self.ok("touch /run/stop-docker; kill -TERM $(</run/docker.pid)")
        wait_until(lambda: self.run("ls /run/docker-stopped").stdout, "no engine", TIMEOUT_S)
        try:
            yield
        finally:
            self.ok("rm /run/docker-stopped")
            wait_until(lambda: self.run("docker info").returncode == 0, "the engine", TIMEOUT_S)

    def restart_docker(self) -> None:
        with self.docker_stopped():
            pass

    def _build_manager_command(self) -> str:
        program = "strongroom manager run --name m1 --advertise 127.0.0.1"
        return f"setsid -f {_build_daemon_command('manager', program)}"

    def _build_agent_command(self) -> str:
        unit = Path(__file__).with_name("socket_unit.py")
        program = f"strongroom-agent run {shlex.join(self.agent_flags)}"
        return f"python {unit} {PLUGIN_SOCKET} {_build_daemon_command('agent', program)}"

    def _stop(self, program: str, signal: str) -> None:
        self.ok(
            f"[[ -e /run/{program}.pid ]] || exit 0\n"
            f"pid=$(</run/{program}.pid); rm /run/{program}.pid; kill -{signal} $pid || exit 0\n"
            "while [[ -e /proc/$pid/exe ]]; do sleep 0.1; done"
        )


def _build_daemon_command(name: str, program: str) -> str:
    """Return a shell command that runs `program` with a pid file and a log file."""
    script = shlex.quote(f"echo $$ >/run/{name}.pid; exec {program}")
    return f"sh -c {script} </dev/null >>.{name}.log 2>&1"
