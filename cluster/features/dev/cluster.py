"""Starts the manager, agent and web page of `strongroom dev`, and initialises the cluster.

The three processes start in parallel, because each spends most of its startup time on imports. The
agent and the web page then wait until the cluster exists.

The unlock key is passed over the admin socket. The join token is passed over a pipe. This module is
only a client: it imports no code of the manager or the agent.
"""

import os
import select
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from strongroom.cluster.client import admin_socket
from strongroom.cluster.client.context_files import ContextFiles, Settings
from strongroom.cluster.client.credentials import ReservedFile, signing_request
from strongroom.cluster.client.defaults import DEV_MANAGER
from strongroom.cluster.client.enrolment import keep
from strongroom.cluster.client.output import announcing_delay
from strongroom.cluster.features.dev import kernel, processes
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol import dev_paths
from strongroom.cluster.protocol.api import admin, tokens
from strongroom.cluster.protocol.api.checked import present
from strongroom.cluster.protocol.api.nodes import list_nodes
from strongroom.cluster.protocol.errors import ClusterError, Unavailable
from strongroom.cluster.protocol.secret_bytes import SecretBytes

NODE: Final = "dev-node"
START_TIMEOUT_S: Final = 120.0
_LOG_LINES: Final = 3
_NOT_INHERITED: Final = (
    "CREDENTIALS_DIRECTORY",
    "LISTEN_",
    "NOTIFY_SOCKET",
    "STRONGROOM_CONTEXT",
    "WATCHDOG_",
)
"""Prefixes of environment variables that the dev cluster's processes must not inherit.

They are meant for a real manager, agent or cluster.
"""


@dataclass(frozen=True, slots=True)
class DevSettings:
    """The agent and manager options that were given as flags to `strongroom dev`."""

    keep_alive: Sequence[str]
    hook_directory: Path | None
    """The directory of rotation hooks, or None for `hooks` in the cluster's directory."""


class DevCluster:
    """The processes of one dev cluster."""

    def __init__(self, directory: Path, settings: DevSettings) -> None:
        self.directory = directory
        self.page_address = ""
        self.isolation = ""
        """How well the agent can isolate services: one of the constants in `dev_paths`."""
        self.is_swappable = True
        """Whether the kernel may swap the cluster's store and key files to disk."""
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._admin_socket = str(directory / "run/strongroom/admin.sock")
        self._keep_alive = settings.keep_alive
        self._hook_directory = settings.hook_directory or directory / "hooks"
        self._clock = Clock()
        self._deadline_s = self._clock.monotonic_s() + START_TIMEOUT_S

    def start(self) -> None:
        """Start the cluster, and wait for its node and web page. Raises ClusterError."""
        for name in ("hooks", "log", "run", "var"):
            (self.directory / name).mkdir(mode=0o700)
        self.is_swappable = not kernel.mount_unswappable_tmpfs(self.directory / "var")
        with ExitStack() as reserved:
            api, join, peer = (
                f"{processes.HOST}:{reserved.enter_context(processes.reserve_port()).getsockname()[1]}"
                for _ in range(3)
            )
            manager = ["manager", "run", "--name", DEV_MANAGER, "--advertise", processes.HOST]
            manager += ["--api-listen", api, "--join-listen", join, "--peer-listen", peer]
            manager += ["--hook-directory", str(self._hook_directory), "--backup-reminder", "off"]
            self._spawn("manager", "strongroom", [*manager, "--log-format", "text"])
            self._spawn(
                "agent", "strongroom.agent.features.dev.node", [NODE, join, *self._keep_alive]
            )
            self._spawn("page", "strongroom.cluster.features.dev.page", [])
            self._create_cluster()
        self._send("page", b"")
        draft = tokens.TokenDraft(role="worker", name=NODE, ttl_s=600)
        token = admin_socket.send(self._admin_socket, tokens.create_token(body=draft))
        self._send("agent", present(token["token"], "token").encode())
        self.isolation = self._read_line("agent")
        self._wait_until("the node is ready", self._is_node_ready)
        self.page_address = self._read_line("page")

    def stop(self) -> None:
        """Kill the cluster's processes. They need not save anything, as all data is temporary."""
        for process in self.processes.values():
            process.kill()
        for process in self.processes.values():
            process.wait()

    def describe_end(self, name: str) -> str:
        """Return a message that the process `name` has exited, with the last lines of its log."""
        lines = self._get_log(name).read_text(errors="replace").splitlines()[-_LOG_LINES:]
        return f"the {name} of the dev cluster has ended; its log ends with: {' | '.join(lines)}"

    def _get_log(self, name: str) -> Path:
        return self.directory / "log" / f"{name}.log"

    def _spawn(self, name: str, module: str, arguments: Sequence[str]) -> None:
        inherited = {k: v for k, v in os.environ.items() if not k.startswith(_NOT_INHERITED)}
        with self._get_log(name).open("ab") as log:
            self.processes[name] = subprocess.Popen(  # noqa: S603  # this installation's modules
                [*processes.python_command(module), *arguments],
                stdin=subprocess.PIPE,
                stdout=log if name == "manager" else subprocess.PIPE,
                stderr=log,
                bufsize=0,
                env=inherited | {dev_paths.VARIABLE: str(self.directory)},
                umask=0o022,
                start_new_session=True,  # the terminal's Ctrl-C must not reach it
                preexec_fn=processes.prepare_child(),  # noqa: PLW1509  # this process has no threads
            )

    def _create_cluster(self) -> None:
        files = ContextFiles(Settings(self.directory / dev_paths.CONTEXTS, None))
        key_pem = files.pending_key(dev_paths.CONTEXT)
        self._wait_until("the manager responds", self._is_manager_listening)
        created = admin_socket.send(self._admin_socket, admin.generate_unlock_key())
        with ReservedFile(str(self.directory / "var/unlock-key")) as file:
            file.write(SecretBytes(created["unlock_key"].encode()))
        body = admin.InitRequest(
            unlock_key=created["unlock_key"],
            engine="sqlite",
            trust_domain="strongroom.internal",
            operator="admin",
            csr=signing_request(key_pem),
        )
        reply = admin_socket.send(self._admin_socket, admin.create_cluster(body=body))
        keep(files, dev_paths.CONTEXT, reply, key_pem)

    def _is_manager_listening(self) -> bool:
        with suppress(ClusterError):
            return bool(admin_socket.send(self._admin_socket, admin.read_local_status()))
        return False

    def _is_node_ready(self) -> bool:
        nodes = admin_socket.send(self._admin_socket, list_nodes())["nodes"]
        return any(node.get("state") == "ready" for node in nodes)

    def _send(self, name: str, content: bytes) -> None:
        """Write `content` to the standard input of the process `name`, and close the pipe."""
        if (pipe := self.processes[name].stdin) is not None:
            with suppress(BrokenPipeError), pipe:  # the next wait reports that it has ended
                pipe.write(content)

    def _read_line(self, name: str) -> str:
        """Wait for the first line of output from a process, such as "agent", and return it."""
        pipe, line = self.processes[name].stdout, bytearray()

        def has_line() -> bool:
            if pipe is not None and select.select([pipe], [], [], 0)[0]:
                line.extend(pipe.readline())
            return line.endswith(b"\n")

        self._wait_until(f"the {name} has started", has_line)
        return line.decode().strip()

    @announcing_delay("the temporary cluster to start")
    def _wait_until(self, what: str, is_done: Callable[[], bool]) -> None:
        while not is_done():
            for name, process in self.processes.items():
                if process.poll() is not None:
                    raise Unavailable(self.describe_end(name))
            if self._clock.monotonic_s() > self._deadline_s:
                raise Unavailable(
                    f"timed out after {START_TIMEOUT_S:g} s while waiting until {what}; try again "
                    "when the machine is less busy"
                )
            time.sleep(processes.POLL_S)
