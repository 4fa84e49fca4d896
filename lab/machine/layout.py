"""The directories, ports and programs of one lab.

The `state` directory holds the files that are safe to store on a disk.

The `runtime` directory holds the rest, such as sockets, the unlock key and the example secrets. It
is a tmpfs if the lab is allowed to mount one. It lies outside the home directory, so that services
with other uids can reach it.
"""

import os
import pwd
import shlex
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from strongroom.cluster.client.machine_commands import RUNNER_VARIABLE
from strongroom.lab.machine.installation import find_lab_python, find_programs, find_service_python

MANAGERS = ("m1", "m2", "m3")
NODES = ("node1", "node2")
MARKER = ".strongroom-lab"
"""The name of a marker file which shows that the lab owns a directory and may empty it."""
PORTS_PER_MANAGER = 10
DEFAULT_PORT = 17_440
HOST = "127.0.0.1"
PYTHON = find_service_python()
"""The Python interpreter that runs the example applications and the simulated third party."""
LAB_PYTHON = find_lab_python()
"""The Python interpreter for the programs in `lab/probes`, which must import Strongroom."""


def default_runtime() -> Path:
    """Return the runtime directory for this user."""
    if os.geteuid() == 0:
        return Path("/run/strongroom-lab")
    own = os.environ.get("XDG_RUNTIME_DIR", "")
    if own.startswith("/") and Path(own).is_dir():
        return Path(own) / "strongroom-lab"
    return Path(f"/tmp/strongroom-lab-{os.geteuid()}")  # noqa: S108  # `cleanup` checks whose it is


def default_state(checkout: Path | None) -> Path:
    """Return the default directory for the lab's data and logs.

    `checkout` is the root of the source tree, or None for an installed package. A user with a
    writable home directory gets the same result with or without sudo.
    """
    if checkout is not None:
        return checkout / ".lab"
    home = Path(os.environ.get("HOME", ""))
    if os.geteuid() == 0:
        with suppress(KeyError, ValueError):
            home = Path(pwd.getpwuid(int(os.environ["SUDO_UID"])).pw_dir)
    if home.is_absolute() and os.access(home, os.W_OK):
        return home / ".local" / "state" / "strongroom-lab"
    return Path(f"/var/tmp/strongroom-lab-{os.geteuid()}")  # noqa: S108  # `cleanup` checks whose it is


@dataclass(frozen=True, slots=True)
class Layout:
    """The paths and ports of one lab."""

    repository: Path | None
    """The root of the source checkout, or None if the lab runs from an installed package."""
    state: Path
    runtime: Path
    first_port: int

    def format_flags(self) -> str:
        """Return the flags that select this layout, without those that have their default."""
        flags = (
            ("--directory", self.state, default_state(self.repository).resolve()),
            ("--runtime", self.runtime, default_runtime().resolve()),
            ("--port", self.first_port, DEFAULT_PORT),
        )
        return " ".join(
            shlex.join([flag, str(value)]) for flag, value, default in flags if value != default
        )

    @property
    def programs(self) -> Path:
        """The directory of `strongroom` and `strongroom-agent`."""
        return find_programs()

    @property
    def working_directory(self) -> Path:
        """The working directory of the lab's processes, which every uid can enter."""
        return Path("/")

    @property
    def lock(self) -> Path:
        """The lock file that stops two labs from using the same state directory.

        The file also marks the directory as belonging to the lab, so the lab may empty it.
        """
        return self.state / MARKER

    @property
    def runtime_lock(self) -> Path:
        """The lock file that protects the lab's runtime directory.

        The file is outside that directory, so it still exists after the directory is unmounted.
        """
        return self.runtime.with_name(f"{self.runtime.name}.lock")

    @property
    def logs(self) -> Path:
        """The directory with a log file for each process."""
        return self.state / "logs"

    @property
    def process_files(self) -> Path:
        """The directory of pid files, used to stop leftover processes after a lab was killed."""
        return self.state / "processes"

    @property
    def config(self) -> Path:
        """The operator's XDG_CONFIG_HOME."""
        return self.state / "config"

    @property
    def backup(self) -> Path:
        """The path of the backup file that a lab scenario creates."""
        return self.state / "last.backup"

    @property
    def private(self) -> Path:
        """The private directory for example values, join tokens and the unlock key."""
        return self.runtime / "private"

    @property
    def apps(self) -> Path:
        """The directory with world-readable copies of the example and attack programs."""
        return self.runtime / "apps"

    @property
    def shared_memory(self) -> Path:
        """The fallback directory for secret files, used if the lab cannot mount a tmpfs.

        The path is a symbolic link to a private directory on an existing tmpfs.
        """
        return self.runtime / "memory"

    @property
    def hooks(self) -> Path:
        """The hook directory, which all of the lab's managers share."""
        return self.private / "hooks"

    @property
    def task(self) -> Path:
        """The learner's working directory during an exercise."""
        return self.runtime / "task"

    @property
    def agent_program(self) -> Path:
        """The path of a single-file copy of `strongroom-agent` that the services can run."""
        return self.apps / "strongroom-agent"

    @property
    def machine_runner(self) -> Path:
        """The program that runs a repair "on" a manager or node; see `lab/on_machine.py`."""
        return self.runtime / "on"

    @property
    def repair_variables(self) -> dict[str, str]:
        """The environment with which `status` and the web page print repairs for this lab."""
        # A second terminal belongs to the user who ran sudo.
        is_under_sudo = os.geteuid() == 0 and os.environ.get("SUDO_UID", "0") != "0"
        runner = shlex.quote(str(self.machine_runner))
        return {RUNNER_VARIABLE: f"sudo {runner}" if is_under_sudo else runner}

    @property
    def unlock_key(self) -> Path:
        """The unlock key's file, which is stored apart from the managers' data."""
        return self.private / "unlock-key"

    @property
    def third_party_socket(self) -> Path:
        """The socket of the third party's admin console."""
        return self.private / "third-party.sock"

    @property
    def third_party_port(self) -> int:
        """The TCP port of the simulated third party's API."""
        return self.first_port + 5

    def story_port(self, number: int) -> int:
        """Return a port for a program that a scenario (a *story*) starts.

        Four such ports are reserved. `number` selects one, from 0 to 3.
        """
        return self.third_party_port + 1 + number

    def manager_data(self, name: str) -> Path:
        """Return a manager's data directory."""
        return self.state / "managers" / name

    def seal_file(self, name: str) -> Path:
        """Return the file in which a manager keeps its keys, encrypted."""
        return self.manager_data(name) / "seal"

    def sqlite_file(self, name: str) -> Path:
        """Return the path of the SQLite database of the manager `name`."""
        return self.manager_data(name) / "engine" / "store.db"

    def node_data(self, name: str) -> Path:
        """Return a node's data directory, which holds its key and certificate."""
        return self.state / "nodes" / name

    def run_dir(self, name: str) -> Path:
        """Return the directory of a manager's or agent's sockets and mounts."""
        return self.runtime / name

    def admin_socket(self, name: str) -> Path:
        """Return a manager's admin socket."""
        return self.run_dir(name) / "admin.sock"

    def address(self, manager: str, offset: int) -> str:
        """Return one of the addresses on which `manager` listens, as `host:port`.

        `offset` selects the manager's port: 3 for the API, 4 for join requests, and 5 for traffic
        between the etcd members.
        """
        port = self.first_port + PORTS_PER_MANAGER * (MANAGERS.index(manager) + 1) + offset
        return f"{HOST}:{port}"

    @property
    def ports(self) -> dict[int, str]:
        """The purpose of each port that the lab needs, by port number."""
        wanted = {self.third_party_port: "the third party's API"}
        for name in MANAGERS:
            for offset, use in ((3, "API"), (4, "joining"), (5, "engine")):
                wanted[int(self.address(name, offset).rpartition(":")[2])] = f"{name}'s {use}"
        return wanted
