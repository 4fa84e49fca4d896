"""Defines `Step`, one step of a lab scenario, and `Lab`, through which steps control the lab.

`Lab` builds the command lines for managers, agents, services and the simulated third party. Each
scenario decides which of these commands to run.
"""

import json
import shlex
import shutil
import sys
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
    """One of the lab's example services, such as `red`.

    `node` is where it runs, and `uid` is its user id. `secret` names its secret, and `target` is
    the name of that secret's file.
    """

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
    """A running lab, with the paths, processes and helper methods that scenario steps use."""

    layout: Layout
    capabilities: Capabilities
    narrator: Narrator
    shell: Shell
    processes: Processes
    managers: tuple[str, ...] = MANAGERS
    """The names of the managers; the first creates the cluster."""
    storage: Storage = field(default_factory=Storage)
    agent_program: tuple[str, ...] = ()
    """The command that starts a modified agent; empty to use the normal agent.

    It must accept the same flags as `strongroom-agent run`.
    """

    # --- waiting --------------------------------------------------------------------------------

    def wait_until(self, what: str, check: Callable[[], bool], *involved: str) -> None:
        """Poll until `check` returns true.

        Raises LabError on a timeout, or if a process named in `involved` exits. `what` describes
        the awaited condition in the error message.
        """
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
        """Return the command that starts a manager."""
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
            *("--backup-reminder", "off"),
        ]

    def start_managers(self, *names: str) -> None:
        """Start managers, print their commands, and wait for their admin sockets."""
        for name in names:
            self.narrator.command(self.manager_command(name), " &")
            self.processes.start(name, self.manager_command(name))
        for name in names:
            self.wait_for_admin(name)

    def wait_for_admin(self, name: str) -> None:
        """Wait until a manager responds on its admin socket."""
        socket = str(self.layout.admin_socket(name))

        def responds() -> bool:
            return self.shell.look("strongroom", "status", "--admin-socket", socket).code == 0

        self.wait_until(f"{name} answers on its admin socket", responds, name)

    def find_engine(self) -> Path:
        """Return the path of the first manager's etcd socket or SQLite file."""
        name = self.managers[0]
        if self.storage.engine == "sqlite":
            return self.layout.sqlite_file(name)
        socket = next(self.layout.run_dir(name).rglob("*.sock:0"), None)
        if socket is None:
            raise LabError(f"the engine of {name} has no socket")
        return socket

    def join_addresses(self) -> str:
        """Return the address at which nodes and managers join."""
        return self.layout.address(self.managers[0], 4)

    def status(self) -> dict[str, Any]:
        """Return the cluster's status."""
        found: dict[str, Any] = self.shell.ask("strongroom", "status")
        return found

    def managers_in_state(self, state: str) -> list[str]:
        """Return the names of the managers whose state is `state`, such as `ready`."""
        return [
            manager["name"] for manager in self.status()["managers"] if manager["state"] == state
        ]

    # --- agents ---------------------------------------------------------------------------------

    def agent_command(self, node: str) -> list[str]:
        """Return the command that starts a node's agent."""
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
        """Return the command line that runs `command` in the sandbox of `service`.

        It uses `strongroom-agent exec`. If the lab has no sandboxes on this machine, `command` is
        returned unchanged.
        """
        if self.capabilities.means is not Means.KERNEL:
            return list(command)
        agent = ["strongroom-agent", "exec", "--run-dir", str(self.layout.run_dir(service.node))]
        return [*agent, "--service", service.name, "--", *command]

    def secret_path(self, service: Service) -> str:
        """Return the path at which a service's program reads its secret."""
        return f"{self.secrets_directory(service)}/{service.target}"

    def secrets_directory(self, service: Service) -> str:
        """Return the directory in which a service's program finds its files."""
        if self.capabilities.means is Means.KERNEL:
            return "/run/secrets"
        return str(self.mount_of(service))

    def mount_of(self, service: Service) -> Path:
        """Return the directory to which the agent writes the secret files of `service`."""
        return self._secrets_of(service.node) / service.name

    def _secrets_of(self, node: str) -> Path:
        if self.capabilities.means is Means.SHARED:
            return self.layout.shared_memory.resolve() / node
        return self.layout.run_dir(node) / "secrets"

    # --- services -------------------------------------------------------------------------------

    @property
    def third_party_url(self) -> str:
        """The URL of the third party's API."""
        return f"http://{HOST}:{self.layout.third_party_port}"

    def app(self, name: str) -> str:
        """Return the path of the world-readable copy of the example program `name`."""
        return str(self.layout.apps / name)

    def service_command(self, service: Service) -> list[str]:
        """Return the command that starts a service's application."""
        words = [PYTHON, "-I", self.app(f"{service.name}.py"), self.secret_path(service)]
        if service.name == TWITTER.name:
            words.append(self.third_party_url)
        return self.exec_words(service, *words)

    def third_party(self, verb: str, *words: str) -> list[str]:
        """Return the command line for the subcommand `verb` of the simulated third party."""
        as_text = ["--text"] if verb in {"issue", "revoke"} else []
        return [PYTHON, "-I", self.app("third_party_api.py"), verb, *words, *as_text]

    def usage(self) -> dict[str, Any]:
        """Return the third party's counts of accepted and refused calls."""
        done = self.shell.look(*self.third_party("usage", str(self.layout.third_party_socket)))
        found: dict[str, Any] = json.loads(done.stdout)
        return found

    def is_accepted(self, credential: Path) -> bool:
        """Return whether the third party accepts the credential stored in the given file.

        This query does not affect the third party's counts of accepted and refused API calls.
        """
        socket = str(self.layout.third_party_socket)
        return self.shell.look(*self.third_party("knows", socket, str(credential))).code == 0

    def value_file(self, name: str) -> Path:
        """Return the path of the private file that holds the example secret value `name`."""
        return self.layout.private / name

    def program_pid(self, service: Service) -> int:
        """Return the pid of the application process of `service`.

        In a sandbox, the lab does not start the application directly. `strongroom-agent exec`
        starts an init process, which starts the application. `exec` may also have a second child,
        which only copies output.
        """
        started = self.processes[service.name].popen.pid
        if self.capabilities.means is Means.SHARED:
            return started
        below_exec = children_of(started)
        return next(program for child in below_exec for program in children_of(child))

    def digest_in_place(self, service: Service) -> str:
        """Return the SHA-256 of the secret file that `service` currently sees.

        The file is read inside the service's sandbox, if it has one. Returns an empty string if the
        file cannot be read.
        """
        done = self.shell.look(*self.exec_words(service, "sha256sum", self.secret_path(service)))
        return _digest(done)

    def digest_of(self, file: Path) -> str:
        """Return the SHA-256 of a file."""
        return _digest(self.shell.look("sha256sum", str(file)))


def _digest(done: Done) -> str:
    return done.stdout.split()[0] if done.code == 0 and done.stdout else ""


def copy_programs(layout: Layout) -> None:
    """Copy the programs that run inside services to a world-readable directory.

    These are the example applications, `attacker.py`, and a single-file build of
    `strongroom-agent`. The program that runs the repairs of `status` is written too.
    """
    here = Path(__file__).parents[1]
    for source in (*(here / "apps").glob("*.py"), here / "probes" / "attacker.py"):
        shutil.copyfile(source, layout.apps / source.name)
        (layout.apps / source.name).chmod(0o644)
    build(layout.agent_program)
    layout.agent_program.chmod(0o755)
    runner = [sys.executable, "-P", "-m", "strongroom.lab.on_machine", layout.state, layout.runtime]
    layout.machine_runner.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, runner))} "$@"\n')
    layout.machine_runner.chmod(0o755)


def write_environment(layout: Layout, context: str) -> None:
    """Write the shell script `env`, which sets the variables needed to use this lab.

    A user sources it in a second terminal. `strongroom` commands there then use the CLI context
    named `context`.
    """
    lines = [
        "# Source this in a second terminal while the lab is up.",
        "unset STRONGROOM_DEV",
        f'export PATH={shlex.quote(str(layout.programs))}:"$PATH"',
        f"export XDG_CONFIG_HOME={shlex.quote(str(layout.config))}",
        f"export STRONGROOM_CONTEXT={context}",
        f"export LAB={shlex.quote(str(layout.runtime))}",
        f"export LAB_STATE={shlex.quote(str(layout.state))}",
        f"export LAB_PORT={layout.first_port}",
        *(f"export {name}={shlex.quote(text)}" for name, text in layout.repair_variables.items()),
    ]
    (layout.state / "env").write_text("\n".join(lines) + "\n")


def last_log_lines(processes: Processes, names: tuple[str, ...]) -> list[str]:
    """Return the last log lines of the named processes, to explain a failure."""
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
    """A multiple-choice question that asks the learner to predict a step's result."""

    text: str
    choices: tuple[str, ...]
    """The possible answers, in lower case and short enough to fit on one line together."""
    answer: str
    """The correct choice."""
    evidence: tuple[str, ...]
    """The names of the checks that prove the answer. Without them, it is only "expected"."""
    explanation: str
    ideas: tuple[Idea, ...] = ()
    """Which of the architecture's five main ideas the step demonstrates.

    They would give the answer away, so they are printed after it.
    """
    can_be_shown: Callable[[Lab], bool] = lambda lab: not lab.capabilities.why_no_delivery
    """A function that returns whether this machine can demonstrate the correct answer."""


@dataclass(frozen=True, slots=True)
class Step:
    """One step of a scenario."""

    title: str
    text: str
    """The introduction that is printed before the step runs."""
    run: Callable[[Lab], None]
    involved: tuple[str, ...]
    """The processes whose last log lines are shown if the step fails."""
    text_on_sqlite: str = ""
    """An alternative introduction for a lab that runs on SQLite, and so has only one manager."""
    question: Question | None = None
    expected: str = ""
    """What the step would have shown, which is printed if a check is NOT SHOWN.

    A step with a question prints the expected answer instead.
    """
    promises_isolation: bool = False
    """Whether `text` tells the learner that services are isolated from each other.

    On a machine that cannot isolate them, the lab then prints a notice instead of `text`.
    """
    sequel: Step | None = None
    """An optional second part of this step, which is shown after a pause.

    The checks of both parts are reported as one step.
    """
    is_setup: bool = False
    """Whether later steps need this one, so that it runs quietly if a trainer leaves it out."""

    def choose_text(self, capabilities: Capabilities, storage: Storage) -> str:
        """Return the step's introduction, adapted to the lab's capabilities and storage engine."""
        if self.promises_isolation and capabilities.why_no_isolation:
            return f"This step cannot be shown. {NOT_ISOLATED}"
        if self.text_on_sqlite and storage.engine == "sqlite":
            return self.text_on_sqlite
        return self.text


def on_node(service: Service, node: str) -> Service:
    """Return a copy of `service` that is placed on `node`."""
    return replace(service, node=node)


def start_copy(lab: Lab, copy: Service, words: Sequence[str] = ()) -> str:
    """Start a copy of a service's program on a node, and wait for its first output.

    `copy` describes the service and names the node. If `words` is given, that command runs instead
    of the usual program. The command and its output are printed. Returns the process's name, such
    as "red-node2".
    """
    name = f"{copy.name}-{copy.node}"
    command = lab.exec_words(copy, *words) if words else lab.service_command(copy)
    lab.narrator.command(command, " &")
    process = lab.processes.start(name, command)
    lab.wait_until(f"{name} says something", lambda: bool(process.last_lines()), name)
    lab.narrator.output("\n".join(process.last_lines()))
    return name


def output_of(lab: Lab, process: str) -> list[str]:
    """Return all lines that the named lab process has printed so far."""
    return lab.processes[process].log.read_text(errors="replace").splitlines()
