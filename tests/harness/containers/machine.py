"""The engine's machine with a manager and an agent installed on it, not in containers.

Both are this checkout's programs, started at each boot before the engine, the agent with a socket
as its unit passes it. After a power cut the manager is locked.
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
"""Where commands are typed, as programs on the machine see it."""
TIMEOUT_S = 300
_WIPE = """#!/bin/bash
shopt -s dotglob
cd /var/lib || exit
rm -rf --one-file-system docker/{containers,volumes,network} host/{strongroom*,home/*}
"""
"""Runs in the engine's root."""
Done = subprocess.CompletedProcess[str]


def engine_version() -> int:
    words = ["docker", "version", "--format", "{{.Server.Version}}"]
    return int(subprocess.check_output(words, text=True).partition(".")[0])


class Machine:
    """Type on it with `run` or `ok`: `strongroom`, `docker` and `docker-compose` are there."""

    def __init__(self, agent_flags: Sequence[str] = ENGINE_SOCKET) -> None:
        self.agent_flags = tuple(agent_flags)
        self.directory = ROOT / HOME.lstrip("/")
        """The directory in which commands are typed, as the tests see it."""
        self.unlock_key = Path(os.environ["STRONGROOM_MEMORY"]) / "machine.key"

    # --- typing ---

    def run(self, script: str, stdin: str = "") -> Done:
        """Run lines of bash as root, until one fails."""
        place = HOME if self.directory.exists() else "/"  # a power cut needs no cluster
        argv = ["on-host", "env", "-C", place, "bash", "-o", "pipefail", "-ec", script]
        return subprocess.run(
            argv, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )

    def ok(self, script: str, stdin: str = "") -> str:
        """Return what lines that must succeed print."""
        done = self.run(script, stdin)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def json(self, command: str) -> Any:
        """Return what `strongroom COMMAND --format json` prints, whatever its exit code."""
        done = self.run(f"strongroom {command} --format json")
        assert done.stdout, f"{command}\n{done.stderr}"
        return json.loads(done.stdout)

    def state(self, container: str) -> dict[str, Any]:
        """Return the engine's word on a container: Running, Error, StartedAt and more."""
        return json.loads(self.ok(f"docker inspect --format '{{{{json .State}}}}' {container}"))

    def log(self, program: str) -> str:
        """Return what `manager` or `agent` logged."""
        return (self.directory / f".{program}.log").read_text(errors="replace")

    # --- what happens to it ---

    def install(self) -> None:
        """Found a cluster of one manager and one node, beside an engine without containers."""
        self.remove()
        self.create_cluster()

    def create_cluster(self) -> None:
        """Start a new manager and agent, and leave the engine as it is."""
        self.directory.mkdir()
        self.start_manager()
        self.ok(
            f"strongroom init --engine sqlite --unlock-key-file {self.unlock_key}\n"
            "strongroom token create --role worker --output /run/token\n"
            f"strongroom-agent join --manager 127.0.0.1:7444 --name {NODE} --token-file /run/token"
        )
        self.start_agent()

    def remove(self) -> None:
        """Take away every container and volume of the engine, the cluster and its files.

        By a boot: an engine waits 15 s at each request for a plugin that has gone.
        """
        boot = ROOT / "etc/on-boot"
        boot.write_text(_WIPE)
        boot.chmod(0o755)
        self.power_cut()
        boot.unlink()
        shutil.rmtree(self.directory, ignore_errors=True)
        self.unlock_key.unlink(missing_ok=True)

    def start_manager(self) -> None:
        """Start the manager; it is locked if it has a store."""
        self.ok(self._manager())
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
        """Start the agent; other flags hold for later boots too."""
        if flags is not None:
            self.agent_flags = tuple(flags)
        boot = ROOT / "etc/on-boot"
        lines = shlex.quote(f"{self._manager()}\n{self._agent()}")
        boot.write_text(
            f"#!/bin/bash\nexec /usr/local/bin/on-host env -C {HOME} bash -ec {lines}\n"
        )
        boot.chmod(0o755)
        self.ok(self._agent())

    def stop_agent(self, signal: str = "TERM") -> None:
        self._stop("agent", signal)

    def power_cut(self) -> None:
        """End everything at once and empty the memory; return when the engine responds again."""
        before = self.ok("cat /run/docker.pid")
        subprocess.run(["power-cut"], check=False, capture_output=True)
        wait_until(lambda: self.run("cat /run/docker.pid").stdout not in {"", before}, "a boot")
        wait_until(lambda: self.run("docker info").returncode == 0, "the engine", TIMEOUT_S)

    @contextmanager
    def docker_stopped(self) -> Iterator[None]:
        """Stop the engine as systemd does, and start it after the block. The memory stays."""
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

    def _manager(self) -> str:
        program = "strongroom manager run --name m1 --advertise 127.0.0.1"
        return f"setsid -f {_daemon('manager', program)}"

    def _agent(self) -> str:
        unit = Path(__file__).with_name("socket_unit.py")
        program = f"strongroom-agent run {shlex.join(self.agent_flags)}"
        return f"python {unit} {PLUGIN_SOCKET} {_daemon('agent', program)}"

    def _stop(self, program: str, signal: str) -> None:
        self.ok(
            f"[[ -e /run/{program}.pid ]] || exit 0\n"
            f"pid=$(</run/{program}.pid); rm /run/{program}.pid; kill -{signal} $pid || exit 0\n"
            "while [[ -e /proc/$pid/exe ]]; do sleep 0.1; done"
        )


def _daemon(name: str, program: str) -> str:
    """Return a command that notes its process id and keeps its output."""
    script = shlex.quote(f"echo $$ >/run/{name}.pid; exec {program}")
    return f"sh -c {script} </dev/null >>.{name}.log 2>&1"
