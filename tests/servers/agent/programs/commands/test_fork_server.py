"""Tests the fork server, which starts health and on-change commands: its lifetime and isolation."""

import asyncio
import os
import shutil
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from pathlib import Path

import pytest

import strongroom
from strongroom.agent.host.processes import identify
from strongroom.agent.programs.commands import fork_server
from strongroom.agent.programs.commands.service_command import ServiceCommands
from strongroom.cluster.protocol import dev_paths
from tests.harness.components.node import Node, running_node
from tests.harness.host.mounts import reachable_directory
from tests.harness.host.processes import list_children
from tests.harness.polling import poll_until

pytestmark = pytest.mark.needs_root


class Commands:
    """Runs shell scripts as a service through the agent's fork server.

    The fork server is the child process from which the agent starts health and on-change commands.
    """

    def __init__(self, node: Node, commands: ServiceCommands) -> None:
        self.node = node
        self._commands = commands
        self._others = set(list_children(os.getpid()))

    async def run(self, service: str, script: str) -> int:
        command = ("sh", "-c", script)
        return await self._commands.run(self.node.ids[service], service, command, 300.0)

    def find_servers(self) -> list[int]:
        return list(set(list_children(os.getpid())) - self._others)

    @asynccontextmanager
    async def run_hanging(self, service: str) -> AsyncIterator[asyncio.Task[int]]:
        """Start a command that hangs as `service`, and yield the asyncio task that waits for it.

        The task is cancelled when the block ends.
        """
        began = self.node.run_directory.with_name(f"{service}-began")
        task = asyncio.create_task(self.run(service, f"touch {began}; exec sleep 3618"))
        try:
            await poll_until(began.exists)
            yield task
        finally:
            task.cancel()
            await asyncio.wait([task])


@pytest.fixture
async def commands() -> AsyncIterator[Commands]:
    with reachable_directory() as directory:
        directory.chmod(0o777)
        async with running_node(directory) as node:
            with closing(ServiceCommands(node.run_directory)) as service_commands:
                yield Commands(node, service_commands)


@pytest.fixture
def unisolated(commands: Commands, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Disable the isolation of services, as `strongroom dev` does without root."""
    node = commands.node
    node.control._describe = lambda name: replace(node.describe(name), unisolated=True)
    monkeypatch.setenv(dev_paths.VARIABLE, str(tmp_path))


def list_descendants(pid: int) -> list[int]:
    return [
        descendant
        for child in list_children(pid)
        for descendant in (child, *list_descendants(child))
    ]


def list_sockets(pid: int) -> set[str]:
    targets = {str(descriptor.readlink()) for descriptor in Path(f"/proc/{pid}/fd").iterdir()}
    return {target for target in targets if target.startswith("socket:")}


def read_memory(pid: int) -> Iterator[bytes]:
    """Yield the contents of each writable memory region of the process `pid`."""
    with Path(f"/proc/{pid}/mem").open("rb", buffering=0) as memory:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            addresses, rights, *_ = line.split()
            if rights.startswith("rw"):
                start, end = (int(address, 16) for address in addresses.split("-"))
                yield os.pread(memory.fileno(), end - start, start)


def find_in_memory(pid: int, *needles: bytes) -> set[bytes]:
    return {needle for region in read_memory(pid) for needle in needles if needle in region}


async def test_single_fork_server_starts_on_demand_and_exits_when_idle(commands, monkeypatch):
    assert commands.find_servers() == []
    assert await commands.run("red", "exit 3") == 3
    (server,) = commands.find_servers()
    monkeypatch.setattr(fork_server, "IDLE_S", 0.0)
    async with commands.run_hanging("blue") as hanging:
        assert await commands.run("red", "exec /absent") == 127
        await asyncio.sleep(0.01)  # a timer that is due runs now
        assert commands.find_servers() == [server]
        assert not hanging.done()
    await poll_until(lambda: not commands.find_servers())
    assert await commands.run("red", "true") == 0


async def test_killed_fork_server_is_replaced_without_leaving_child_processes_behind(commands):
    async with commands.run_hanging("blue") as hanging:
        (server,) = commands.find_servers()
        processes = [server, *list_descendants(server)]
        os.kill(server, signal.SIGKILL)
        assert await hanging == -signal.SIGKILL
        await poll_until(lambda: not any(map(identify, processes)))
    assert await commands.run("red", "true") == 0
    assert server not in commands.find_servers()


@pytest.mark.usefixtures("unisolated")
async def test_fork_server_returns_the_exit_status_of_a_child_that_runs_without_a_sandbox(commands):
    assert await commands.run("red", "exit 3") == 3
    assert await commands.run("red", "kill $$") == -signal.SIGTERM


async def test_child_of_the_fork_server_starts_in_a_new_session_with_no_signals_blocked(commands):
    async with commands.run_hanging("blue"):
        (server,) = commands.find_servers()
        supervisor, _init, command, *_ = list_descendants(server)
        assert os.getsid(command) == supervisor
    assert await commands.run("red", r"exec grep -Eq 'SigBlk:\s0+$' /proc/self/status") == 0


@pytest.mark.parametrize("in_dev", [False, True])
async def test_fork_server_keeps_working_after_its_package_is_deleted_from_pythonpath(
    commands, monkeypatch, tmp_path, request, in_dev
) -> None:
    """An upgrade can replace Strongroom's files while the fork server runs, so a late import could
    fail and stop it from starting commands.

    The test loads Strongroom from PYTHONPATH, as the agent's container image does.
    """
    if in_dev:
        request.getfixturevalue("unisolated")
    package = tmp_path / "strongroom"
    (source,) = strongroom.__path__
    shutil.copytree(source, package, ignore=shutil.ignore_patterns("lab"))
    monkeypatch.setattr(fork_server, "_LIBRARY", str(tmp_path))
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    assert await commands.run("red", "true") == 0
    (server,) = commands.find_servers()
    assert find_in_memory(server, bytes(package / "agent/cli/exec.py"))
    shutil.rmtree(package)
    assert await commands.run("red", "true") == 0


async def test_pythonpath_cannot_override_standard_library_modules_in_the_fork_server(
    commands, monkeypatch, tmp_path
):
    (tmp_path / "json.py").write_text("raise SystemExit(1)")
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{fork_server._LIBRARY}")
    assert await commands.run("red", "true") == 0


@pytest.mark.threat("T-200")
@pytest.mark.control("T-200", without="agent/programs/commands/fork_server.py::_choose_environment")
async def test_fork_server_memory_contains_no_secrets_or_credentials_or_command_lines(
    commands, monkeypatch
):
    """The commands of all services are forked from the fork server, so each starts with a copy of
    its memory. That memory must therefore hold nothing confidential from the agent or from an
    earlier command. The test process plays the agent.
    """
    needles = value, credential, word = b"red-value", b"credential-7c1e", b"word-of-red-51b0"
    monkeypatch.setenv("API_TOKEN", credential.decode())
    script = f"cat /run/secrets/db && cat /run/secrets/db >&2 # {word.decode()}"

    async def find_in_server() -> set[bytes]:
        assert await commands.run("red", script) == 0
        (server,) = commands.find_servers()
        return find_in_memory(server, *needles)

    assert value == commands.node.held.values["red"]["db"]
    assert await find_in_server() == set()
    commands._commands.close()
    monkeypatch.setattr(fork_server, "_choose_environment", lambda: dict(os.environ))
    assert await find_in_server() == {credential}


@pytest.mark.threat("T-200")
async def test_child_of_the_fork_server_inherits_no_sockets_or_data_of_its_siblings(commands):
    async with commands.run_hanging("blue"):
        (server,) = commands.find_servers()
        of_blue = list_descendants(server)
        async with commands.run_hanging("red"):
            of_red = set(list_descendants(server)) - set(of_blue)
            assert find_in_memory(of_blue[0], b"blue-began"), "the control: the search finds it"
            assert len(list_sockets(server)) == 3, "the agent's, and one for each command"
            assert len(of_red) >= 3
            for pid in of_red & set(list_children(server)):
                assert not find_in_memory(pid, b"blue-began")
            for pid in of_red:
                with suppress(FileNotFoundError):  # `touch` has ended
                    assert not list_sockets(pid)
