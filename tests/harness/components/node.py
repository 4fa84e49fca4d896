"""A node without managers: real mounts, real sockets, and services run by the real `exec`."""

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from datetime import UTC, datetime
from pathlib import Path

from anyio.from_thread import start_blocking_portal

from strongroom.agent.features.vault_api import kv
from strongroom.agent.mounts.mounts import File, ServiceMount
from strongroom.agent.workload.local_api import LocalApi, ServiceDescription
from strongroom.agent.workload.socket import ControlServer, WorkloadServer
from strongroom.cluster.protocol.errors import PermissionDenied, SecretNotFound
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import FileSpec
from tests.harness.clusters.command_line import CommandResult
from tests.harness.host.mounts import unmount_afterwards
from tests.harness.network.ports import WORKER

PYTHON = "/usr/bin/python3"
"""The system's Python, because a service's uid may be unable to reach the tests' interpreter."""
EXEC_TIMEOUT_S = 60.0


class InMemoryLocalApi(LocalApi):
    """A fake of the agent's local API that serves a mapping: service -> target -> value."""

    def __init__(self, values: Mapping[str, Mapping[str, bytes]]) -> None:
        self.values = values

    def explain_refusal(self, service):
        """Return "", because this fake never withholds secrets over an image signing policy."""
        return ""

    def ls(self, service: str) -> Sequence[Mapping[str, object]]:
        """List the names of a service's files."""
        return [{"name": name, "target": name} for name in sorted(self.values[service])]

    def find(self, service, name):
        """Return the `FileSpec` of a service's file."""
        if name not in self.values[service]:
            raise PermissionDenied
        return FileSpec(name, "s", name, 1, None, None, 0o440, wipe_on_lease_loss=False)

    def written_at(self, service, file):
        """Return the same fixed time for every file."""
        return datetime(2026, 1, 2, tzinfo=UTC)

    def get(self, service: str, name: str) -> SecretBytes:
        """Return the content of a service's file."""
        if name not in self.values[service]:
            raise SecretNotFound
        return SecretBytes(self.values[service][name])


class Node:
    """An agent's mounts and sockets for the services `red` and `blue`, which have distinct uids."""

    def __init__(self, directory: Path) -> None:
        self.mounts_root = directory / "mounts"
        self.run_directory = directory / "run"
        # Limits on processes count those of a uid, also of tests that run beside this one.
        first = 62_001 + 10 * WORKER
        self.uids = {"red": first, "blue": first + 1}
        self.held = InMemoryLocalApi({"red": {"db": b"red-value"}, "blue": {"db": b"blue-value"}})
        self.mounts: dict[str, ServiceMount] = {}
        self.logged: set[str] = set()
        """The names of the services whose output is logged."""
        self.ids = {"red": "r" * 26, "blue": "b" * 26}
        self.workload = WorkloadServer(self.run_directory, self.held, kv.handle_request)
        self.control = ControlServer(self.run_directory, self.describe, lambda: {"ok": True})

    async def start(self) -> None:
        """Mount each service's secrets, and open the workload and control sockets."""
        for service, uid in self.uids.items():
            self.mount(service)
            await self.workload.open(service, service, uid, uid)
        await self.control.start()

    async def stop(self) -> None:
        """Close the agent's sockets but keep its mounts, as when an agent dies."""
        await self.control.close()
        await self.workload.close_all()

    def mount(self, service: str) -> None:
        """Mount a service's secrets."""
        uid = self.uids[service]
        mount = ServiceMount.create_kernel(self.mounts_root, service, uid, uid, 262_144, 64)
        values = self.held.values[service]
        mount.publish([File(name, SecretBytes(value)) for name, value in values.items()])
        self.mounts[service] = mount

    def describe(self, service: str) -> ServiceDescription | None:
        """Return the description of a service that `exec` requests, or None if it is unknown."""
        if service not in self.uids:
            return None
        uid = self.uids[service]
        socket = str(self.workload.socket_path(service))
        path = str(self.mounts_root / service)
        mounted, logged = service in self.mounts, service in self.logged
        return ServiceDescription(
            service, uid, uid, path, socket, mounted, logs=logged, service_id=self.ids[service]
        )

    def build_exec_prefix(self, service: str, *flags: str) -> list[str]:
        """Return the `strongroom-agent exec ... --` arguments that precede a service's command."""
        command = [sys.executable, "-m", "strongroom.agent.cli.main", "exec", *flags]
        return [*command, "--run-dir", str(self.run_directory), "--service", service, "--"]

    async def start_exec(self, service: str, *command: str) -> asyncio.subprocess.Process:
        """Start `strongroom-agent exec`."""
        arguments = ["exec", "--run-dir", str(self.run_directory), "--service", service]
        return await start_agent_command(*arguments, "--timeout", "5s", "--", *command)

    async def run_exec(self, service: str, *command: str) -> CommandResult:
        """Run a command as a service under `exec`, and return its result."""
        return await wait_for_exit(await self.start_exec(service, *command))

    async def run_python(self, service: str, script: str, *arguments: str) -> CommandResult:
        """Run a Python script as a service under `exec`, and return its result."""
        return await self.run_exec(service, PYTHON, "-I", "-c", script, *arguments)


async def start_agent_command(*arguments: str, cwd: Path | str = "/") -> asyncio.subprocess.Process:
    """Start `strongroom-agent`. The default directory is /, which every service may enter."""
    pipe = asyncio.subprocess.PIPE
    command = [sys.executable, "-m", "strongroom.agent.cli.main", *arguments]
    return await asyncio.create_subprocess_exec(
        *command, stdin=pipe, stdout=pipe, stderr=pipe, cwd=cwd
    )


async def wait_for_exit(process: asyncio.subprocess.Process, stdin: bytes = b"") -> CommandResult:
    """Send `stdin` to a process and return its result; kill the process on timeout."""
    try:
        async with asyncio.timeout(EXEC_TIMEOUT_S):
            stdout, stderr = await process.communicate(stdin)
    finally:
        if process.returncode is None:
            process.kill()
            await wait_until_closed(process)
    return CommandResult(process.returncode or 0, stdout.decode(), stderr.decode())


async def wait_until_closed(process: asyncio.subprocess.Process) -> int:
    """Wait until a process has ended and its pipes are closed, and return its exit code.

    `Process.wait` returns while children may still hold the pipes. If the test then ends, the
    garbage collector finds them open and fails a later test. `communicate` would close standard
    input first, which by itself ends many of the tests' programs.
    """
    async with asyncio.timeout(EXEC_TIMEOUT_S):
        await asyncio.gather(*(pipe.read() for pipe in (process.stdout, process.stderr) if pipe))
        return await process.wait()


@asynccontextmanager
async def running_node(directory: Path) -> AsyncIterator[Node]:
    """Yield a started node, and detach its mounts afterwards."""
    with unmount_afterwards(directory / "mounts"):
        node = Node(directory)
        await node.start()
        try:
            yield node
        finally:
            await node.stop()


@contextmanager
def node_in_thread(directory: Path) -> Iterator[Node]:
    """Yield a node that runs in a background thread, for synchronous tests."""
    with (
        unmount_afterwards(directory / "mounts"),
        start_blocking_portal() as portal,
    ):
        node = portal.call(Node, directory)
        portal.call(node.start)
        try:
            yield node
        finally:
            portal.call(node.stop)
