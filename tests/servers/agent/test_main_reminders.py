"""The agent touches changed files a second time, in case a file watcher missed the change.

That second touch must not trigger another signal, command or restart.
"""

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from signal import SIGKILL, SIGTERM

import msgspec
import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.features.volume_plugin import plugin
from strongroom.agent.main import TICK_S
from strongroom.agent.programs.restart import QUIET_S
from strongroom.cluster.protocol.wire import ServiceAssignment
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import reachable_directory, unmount_afterwards
from tests.harness.polling import poll_until
from tests.servers.agent.features.volume_plugin.mounted_volumes import mount_volume

pytestmark = pytest.mark.needs_root

PROGRAM = """
trap 'echo "$1 signalled" >>"$0"' USR1
echo "$1 started" >>"$0"
while :; do sleep 0.05; done
"""
CONTAINER = f'mount --bind "$2" /mnt && umount -l "$2" {PROGRAM}'
AT_START = ["red started", "blue started", "signal started", "on-change-restart started"]
AT_CHANGE = ["red signalled", "blue started", "command", "signal signalled", "container restarted"]


@pytest.fixture
def config(tmp_path: Path, monkeypatch) -> Iterator[AgentConfig]:
    monkeypatch.setattr(plugin, "ENGINE_STOP_S", 0.05)
    with reachable_directory() as run_dir, unmount_afterwards(run_dir):
        sockets = {"docker_plugin": run_dir / "plugin", "engine_socket": run_dir / "engine"}
        yield AgentConfig(data_dir=tmp_path / "data", run_dir=run_dir, **sockets)


@pytest.fixture
def log() -> Iterator[Path]:
    """A file to which test programs append a line whenever they start or get a signal."""
    with reachable_directory() as directory:
        file = directory / "log"
        file.touch()
        file.chmod(0o666)
        yield file


def build_services(version: int, log: Path) -> list[ServiceAssignment]:
    files = ("a", version), ("b", version)
    command = ("sh", "-c", 'echo command >>"$0"', str(log))
    return [
        msgspec.structs.replace(
            build_service_assignment("red", *files, uid=61_041), on_change_signal="USR1"
        ),
        build_service_assignment("blue", *files, uid=61_042),
        msgspec.structs.replace(
            build_service_assignment("green", *files, uid=61_043), on_change_command=command
        ),
    ]


async def serve_engine(socket: Path, log: Path) -> asyncio.Server:
    """Serve a fake Docker API on `socket` that records each container restart request in `log`."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = await reader.read(4096)
        if b"/restart " in request:
            with log.open("a") as file:
                file.write("container restarted\n")
        body = b"[]" if b"/json?" in request else b'{"Id": "", "State": {"Status": "running"}}'
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n" + body)
        writer.close()

    return await asyncio.start_unix_server(respond, socket)


@asynccontextmanager
async def run_process(command: list[str | Path], stop_signal: int) -> AsyncIterator[None]:
    process = await asyncio.create_subprocess_exec(*command)
    try:
        yield
    finally:
        process.send_signal(stop_signal)
        await process.wait()


async def start_programs(stack: AsyncExitStack, config: AgentConfig, log: Path) -> list[Path]:
    """Start two programs under `strongroom-agent exec`, and two simulated containers.

    In each pair, one is signalled when a secret changes, and the other is restarted. Return the
    paths of the containers' volumes.
    """
    for name, flags in {"red": [], "blue": ["--restart-on-change"]}.items():
        command = [sys.executable, "-m", "strongroom.agent.cli.main", "exec", "--service", name]
        command += ["--run-dir", config.run_dir, *flags, "--", "sh", "-c", PROGRAM, log, name]
        await stack.enter_async_context(run_process(command, SIGTERM))
    volumes = []
    for option, value in {"signal": "USR1", "on-change-restart": "true"}.items():
        volumes.append(await mount_volume(config, option, service="blue", **{option: value}))
        command = ["unshare", "--mount", "--pid", "--fork", "--kill-child"]
        command += ["sh", "-c", CONTAINER, log, option, volumes[-1]]
        await stack.enter_async_context(run_process(command, SIGKILL))
    return volumes


async def test_refreshing_timestamps_of_rotated_secret_files_does_not_reload_a_service_again(
    config, log
):
    def load_lines() -> list[str]:
        return sorted(log.read_text().splitlines())

    async with serve_peer(TlsPeer(*build_services(1, log))) as manager, AsyncExitStack() as stack:
        enrol_agent(config, manager)
        await stack.enter_async_context(await serve_engine(config.engine_socket, log))
        await stack.enter_async_context(run_agent(config))
        await poll_until(lambda: bool(manager.acks))
        mounts = [*await start_programs(stack, config, log), *config.mount_root.iterdir()]
        await poll_until(lambda: load_lines() == sorted(AT_START))

        await manager.push(*build_services(2, log))
        await poll_until(lambda: len(load_lines()) >= len(AT_START + AT_CHANGE))
        await poll_until(lambda: all(map(was_reminded, mounts)))
        await asyncio.sleep(QUIET_S + 2 * TICK_S)  # in which a repetition would begin
        assert load_lines() == sorted(AT_START + AT_CHANGE)


def was_reminded(mount: Path) -> bool:
    """Return whether the agent touched the secret file `a` at least a second after writing it.

    The agent does that to alert file watchers that missed the original change.
    """
    return (mount / "a").stat().st_ctime >= (mount / "..data").stat().st_mtime + 1
