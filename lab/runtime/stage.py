"""The parts of a running lab, and how each is started: managers, agents, services, the third party.

Owns the command lines; what is shown with them is the scenario's business, told step by step.
"""

import json
import shlex
import shutil
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum
from pathlib import Path
from typing import Any

from strongroom.agent.cli.zipapp import build
from strongroom.lab.machine.capabilities import NOT_ISOLATED, Capabilities, Means
from strongroom.lab.machine.layout import HOST, LAB_PYTHON, MANAGERS, PYTHON, Layout
from strongroom.lab.machine.processes import Processes, children_of, pause
from strongroom.lab.runtime.storage import Storage
from strongroom.lab.terminal.narrator import Narrator
from strongroom.lab.terminal.shell import Done, LabError, Shell

READY_TIMEOUT_S = 60.0
PERIOD_S = 0.1


@dataclass(frozen=True, slots=True)
class Service:
    """One of the lab's services."""

    name: str
    node: str
    uid: int
    secret: str
    target: str


RED = Service("red", "node1", 24_101, "red-password", "red-password")
BLUE = Service("blue", "node1", 24_102, "blue-password", "password")
TWITTER = Service("twitter", "node2", 24_103, "twitter-credential", "api-credential")
SERVICES = (RED, BLUE, TWITTER)


@dataclass(frozen=True, slots=True)
class Lab:
    """Everything a step of the scenario works with."""

    layout: Layout
    capabilities: Capabilities
    narrator: Narrator
    shell: Shell
    processes: Processes
    managers: tuple[str, ...] = MANAGERS
    """The managers of this cluster; the first founds it."""
    init_options: tuple[str, ...] = ()
    """What `strongroom init` is told beside what it needs."""
    storage: Storage = field(default_factory=Storage)
    agent_program: tuple[str, ...] = ()
    """Runs in place of `strongroom-agent run`, with its flags."""

    # --- waiting --------------------------------------------------------------------------------

    def wait_until(self, what: str, check: Callable[[], bool], *involved: str) -> None:
        """Wait until `check` holds; raise LabError if it does not, or if who is involved ended."""
        for _ in range(round(READY_TIMEOUT_S / PERIOD_S)):
            if check():
                return
            for name in involved:
                if not self.processes[name].is_running:
                    raise LabError(f"{name} exited while the lab waited until {what}")
            pause(PERIOD_S)
        raise LabError(f"timed out after {READY_TIMEOUT_S:g} s while waiting until {what}")

    # --- managers -------------------------------------------------------------------------------

    def manager_command(self, name: str) -> list[str]:
        """Return what starts a manager."""
        layout = self.layout
        return [
            *("strongroom", "manager", "run", "--name", name, "--advertise", HOST),
            *("--data-dir", str(layout.manager_data(name))),
            *("--run-dir", str(layout.run_dir(name))),
            *("--api-listen", layout.address(name, 3)),
            *("--join-listen", layout.address(name, 4)),
            *("--peer-listen", layout.address(name, 5)),
            *self.storage.manager_flags,
            *("--hook-directory", str(layout.hooks)),
        ]

    def start_managers(self, *names: str) -> None:
        """Start managers, show how, and wait until local root can talk to each."""
        for name in names:
            self.narrator.command(self.manager_command(name), " &")
            self.processes.start(name, self.manager_command(name))
        for name in names:
            self.wait_for_admin(name)

    def wait_for_admin(self, name: str) -> None:
        """Wait until a manager answers on its admin socket."""
        socket = str(self.layout.admin_socket(name))

        def answers() -> bool:
            return self.shell.look("strongroom", "status", "--admin-socket", socket).code == 0

        self.wait_until(f"{name} answers on its admin socket", answers, name)

    def find_engine(self) -> Path:
        """Return the way to the first manager's records: etcd's socket, or SQLite's file."""
        name = self.managers[0]
        if self.storage.engine == "sqlite":
            return self.layout.sqlite_file(name)
        socket = next(self.layout.run_dir(name).rglob("*.sock:0"), None)
        if socket is None:
            raise LabError(f"the engine of {name} has no socket")
        return socket

    def join_addresses(self) -> str:
        """Return where nodes and managers join."""
        return self.layout.address(self.managers[0], 4)

    def status(self) -> dict[str, Any]:
        """Return the cluster's status."""
        found: dict[str, Any] = self.shell.ask("strongroom", "status")
        return found

    def managers_in_state(self, state: str) -> list[str]:
        """Return the names of the managers in a state."""
        return [one["name"] for one in self.status()["managers"] if one["state"] == state]

    # --- agents ---------------------------------------------------------------------------------

    def agent_command(self, node: str) -> list[str]:
        """Return what starts an agent."""
        layout = self.layout
        places = ["--data-dir", str(layout.node_data(node)), "--run-dir", str(layout.run_dir(node))]
        if self.capabilities.means is not Means.SHARED:
            swap = ["--allow-swap"] if self.capabilities.allows_swap else []
            return [*(self.agent_program or ("strongroom-agent", "run")), *places, *swap]
        given = ["--mounts", "given", "--given-root", str(self._secrets_of(node))]
        program = self.agent_program or (
            LAB_PYTHON,
            "-m",
            "strongroom.lab.runtime.unisolated_agent",
        )
        return [*program, *places, *given]

    def exec_words(self, service: Service, *command: str) -> list[str]:
        """Return what runs a command as a service, in its view; without isolation, as it is."""
        if self.capabilities.means is not Means.KERNEL:
            return list(command)
        agent = ["strongroom-agent", "exec", "--run-dir", str(self.layout.run_dir(service.node))]
        return [*agent, "--service", service.name, "--", *command]

    def secret_path(self, service: Service) -> str:
        """Return where a service reads its secret, as it sees it."""
        if self.capabilities.means is Means.KERNEL:
            return f"/run/secrets/{service.target}"
        return str(self.mount_of(service) / service.target)

    def mount_of(self, service: Service) -> Path:
        """Return where a service's mount is, as its agent sees it."""
        return self._secrets_of(service.node) / service.name

    def _secrets_of(self, node: str) -> Path:
        if self.capabilities.means is Means.SHARED:
            return self.layout.shared_memory.resolve() / node
        return self.layout.run_dir(node) / "secrets"

    # --- services -------------------------------------------------------------------------------

    @property
    def third_party_url(self) -> str:
        """The third party's API."""
        return f"http://{HOST}:{self.layout.third_party_port}"

    def app(self, name: str) -> str:
        """Return the copy of an application that every uid can read."""
        return str(self.layout.apps / name)

    def service_command(self, service: Service) -> list[str]:
        """Return what starts a service's application."""
        words = [PYTHON, "-I", self.app(f"{service.name}.py"), self.secret_path(service)]
        if service.name == TWITTER.name:
            words.append(self.third_party_url)
        return self.exec_words(service, *words)

    def third_party(self, verb: str, *words: str) -> list[str]:
        """Return a command of the third party's staff."""
        return [PYTHON, "-I", self.app("third_party_api.py"), verb, *words]

    def usage(self) -> dict[str, Any]:
        """Return the third party's counts."""
        done = self.shell.look(*self.third_party("usage", str(self.layout.third_party_socket)))
        found: dict[str, Any] = json.loads(done.stdout)
        return found

    def is_accepted(self, credential: Path) -> bool:
        """Return whether the third party takes a credential; no call is counted."""
        socket = str(self.layout.third_party_socket)
        return self.shell.look(*self.third_party("knows", socket, str(credential))).code == 0

    def value_file(self, name: str) -> Path:
        """Return the file with a value that the lab made up."""
        return self.layout.private / name

    def program_pid(self, service: Service) -> int:
        """Return the pid of a service's program: the child of pid 1 of its namespace.

        `exec` may have another child beside that pid 1, which copies the program's output.
        """
        started = self.processes[service.name].popen.pid
        if self.capabilities.means is Means.SHARED:
            return started
        below_exec = children_of(started)
        return next(program for child in below_exec for program in children_of(child))

    def digest_in_place(self, service: Service) -> str:
        """Return the SHA-256 of the file that a service reads now, or nothing."""
        done = self.shell.look(*self.exec_words(service, "sha256sum", self.secret_path(service)))
        return _digest(done)

    def digest_of(self, file: Path) -> str:
        """Return the SHA-256 of a file."""
        return _digest(self.shell.look("sha256sum", str(file)))


def _digest(done: Done) -> str:
    return done.stdout.split()[0] if done.code == 0 and done.stdout else ""


def copy_programs(layout: Layout) -> None:
    """Put applications, probes and the agent's one-file program where every uid can read them."""
    here = Path(__file__).parents[1]
    for source in (*(here / "apps").glob("*.py"), here / "probes" / "attacker.py"):
        shutil.copyfile(source, layout.apps / source.name)
        (layout.apps / source.name).chmod(0o644)
    build(layout.agent_program)
    layout.agent_program.chmod(0o755)


def write_environment(layout: Layout, context: str) -> None:
    """Write the file `env`, which a second terminal sources."""
    lines = [
        "# Source this in a second terminal while the lab is up.",
        "unset STRONGROOM_DEV",
        f'export PATH={shlex.quote(str(layout.programs))}:"$PATH"',
        f"export XDG_CONFIG_HOME={shlex.quote(str(layout.config))}",
        f"export STRONGROOM_CONTEXT={context}",
        f"export LAB={shlex.quote(str(layout.runtime))}",
        f"export LAB_STATE={shlex.quote(str(layout.state))}",
        f"export LAB_PORT={layout.first_port}",
    ]
    (layout.state / "env").write_text("\n".join(lines) + "\n")


def last_log_lines(processes: Processes, names: tuple[str, ...]) -> list[str]:
    """Return the end of the logs of those who were involved in what failed."""
    lines: list[str] = []
    for name in names:
        with suppress(KeyError, OSError):
            lines += [f"{name}: {line}" for line in processes[name].last_lines()]
    return lines


class Idea(StrEnum):
    """The five ideas of the design, named and ordered as in docs/explanation/architecture.md."""

    RAFT = "replication by Raft"
    ENCRYPTION = "encryption of the store"
    IDENTITY = "identity from a join"
    LEAST_PRIVILEGE = "least privilege"
    MEMORY = "files in memory"


@dataclass(frozen=True, slots=True)
class Question:
    """What the learner predicts before a step."""

    text: str
    choices: tuple[str, ...]
    """In lower case, and short enough to share a line."""
    answer: str
    """The choice that the evidence proves."""
    evidence: tuple[str, ...]
    """The step's checks that must be OK before the answer is told."""
    explanation: str
    ideas: tuple[Idea, ...] = ()
    """What the step shows; named with the answer, because a name would give the answer away."""
    can_be_shown: Callable[[Lab], bool] = lambda lab: not lab.capabilities.delivery
    """Whether a guess is worth asking for on this machine."""


@dataclass(frozen=True, slots=True)
class Step:
    """One part of the guided run."""

    title: str
    text: str
    """Told before it runs: what happens and why it matters."""
    run: Callable[[Lab], None]
    involved: tuple[str, ...]
    """Processes whose last log lines are shown if it fails."""
    text_on_sqlite: str = ""
    """Told instead of `text`, if that is not true of a single manager."""
    question: Question | None = None
    promises_isolation: bool = False
    """Whether `text` is true only where services are isolated."""
    sequel: "Step | None" = None
    """A second screen, after the answer. Its checks count for this step."""

    def choose_text(self, capabilities: Capabilities, storage: Storage) -> str:
        """Return the text that is true on this machine."""
        if self.promises_isolation and capabilities.isolation:
            return f"This step cannot be shown. {NOT_ISOLATED}"
        if self.text_on_sqlite and storage.engine == "sqlite":
            return self.text_on_sqlite
        return self.text


def on_node(service: Service, node: str) -> Service:
    """Return the service as it is on another node."""
    return replace(service, node=node)


def start_copy(lab: Lab, copy: Service, words: Sequence[str] = ()) -> str:
    """Start a service's program on a node, show how, and return the name of its process.

    `words`: another program than the service's own.
    """
    name = f"{copy.name}-{copy.node}"
    command = lab.exec_words(copy, *words) if words else lab.service_command(copy)
    lab.narrator.command(command, " &")
    process = lab.processes.start(name, command)
    lab.wait_until(f"{name} says something", lambda: bool(process.last_lines()), name)
    lab.narrator.output("\n".join(process.last_lines()))
    return name


def output_of(lab: Lab, process: str) -> list[str]:
    """Return all that a process has printed so far."""
    return lab.processes[process].log.read_text(errors="replace").splitlines()
