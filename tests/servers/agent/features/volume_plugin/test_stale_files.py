"""The agent reports containers whose mounts hide updates of a volume's files."""

import asyncio
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.features.volume_plugin.stale_files import (
    Cause,
    UnreadFile,
    describe_unread_files,
)
from strongroom.cluster.dispatcher.receipts import ERROR_LENGTH
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import reachable_directory, unmount_afterwards
from tests.harness.polling import poll_until
from tests.servers.agent.features.volume_plugin.engine import call

pytestmark = pytest.mark.needs_root

RED = "id-red"


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    with reachable_directory() as run_dir, unmount_afterwards(run_dir):
        yield AgentConfig(
            data_dir=tmp_path / "data", run_dir=run_dir, docker_plugin=tmp_path / "plugin.sock"
        )


class Node:
    """A test harness for a running agent that has mounted one Docker volume.

    The volume holds the secrets `a` and `b` of the service `red`.
    """

    def __init__(self, manager: TlsPeer, volume: str) -> None:
        self.manager, self.volume = manager, volume

    async def rotate(self, a: int, b: int) -> None:
        await self.manager.push(build_service_assignment("red", ("a", a), ("b", b), uid=61001))
        for name, version in (("a", a), ("b", b)):
            file, end = Path(self.volume, name), b"%d" % version
            await poll_until(lambda file=file, end=end: file.read_bytes().endswith(end))

    async def wait_for_report(self, containers: int, error: str) -> None:
        def is_reported() -> bool:
            uses = [use for report in self.manager.volumes[-1:] for use in report.volumes]
            found = [(len(use.containers), use.error.partition(" in container")[0]) for use in uses]
            return found == [(containers, error)]

        await poll_until(is_reported)

    @asynccontextmanager
    async def run_container(self, mounts: str) -> AsyncIterator[Path]:
        """Simulate a container with a process in new mount and pid namespaces.

        The shell commands `mounts` run in the container's /mnt, and find the volume of secrets at
        `$V`. Yield a path through which the test can read that /mnt.
        """
        script = f'mount -t tmpfs none /mnt; cd /mnt; {mounts}; umount -l "$V"; echo; read -r _'
        first = await asyncio.create_subprocess_exec(
            *("env", f"V={self.volume}", "unshare", "--mount", "--pid", "--fork", "--kill-child"),
            *("bash", "-ec", script),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        try:
            assert await first.stdout.readline()
            yield Path(f"/proc/{first.pid}/root/mnt")
        finally:
            await first.communicate(b"\n")


@pytest.fixture
async def node(config: AgentConfig) -> AsyncIterator[Node]:
    assigned = build_service_assignment("red", ("a", 1), ("b", 1), uid=61001)
    async with serve_peer(TlsPeer(assigned)) as manager:
        enrol_agent(config, manager)
        async with run_agent(config):
            await poll_until(lambda: bool(manager.acks))
            await call(config.docker_plugin, "VolumeDriver.Create", Name="red")
            response = await call(config.docker_plugin, "VolumeDriver.Mount", Name="red", ID="4f")
            yield Node(manager, response["Mountpoint"])


async def test_bind_mounted_secret_file_is_reported_as_outdated_once_the_secret_is_rotated(node):
    async with node.run_container('touch "my key"; mount --bind "$V/a" "my key"') as seen:
        await node.wait_for_report(1, "")
        await node.rotate(a=1, b=2)
        assert (seen / "my key").samefile(Path(node.volume, "a"))
        await node.rotate(a=2, b=2)
        await node.wait_for_report(0, "stale a (subpath)")
        errors = [use.error for report in node.manager.volumes for use in report.volumes]
        assert sum(map(bool, errors)) == 1


async def test_bind_mounted_subdirectory_of_a_volume_is_reported_as_outdated_after_a_rotation(node):
    async with node.run_container('mkdir all; mount --bind "$V/..data" all'):
        await node.wait_for_report(1, "")
        await node.rotate(a=1, b=2)
        await node.wait_for_report(0, "stale files (subpath)")


async def test_agent_reports_a_container_in_which_a_mount_hides_a_secret_file(
    node,
):
    whole = 'mkdir all; mount --bind "$V" all'
    async with (
        node.run_container(whole),
        node.run_container(f"{whole}; echo disk >old; mount --bind old all/b") as seen,
    ):
        assert (seen / "all/b").read_text() == "disk\n"
        await node.wait_for_report(1, "another mount covers b")
        await node.rotate(a=1, b=2)
        assert (seen / "all/b").read_text() == "value of b version 2"
        await node.wait_for_report(2, "")


@pytest.mark.parametrize("cause", list(Cause))
def test_long_error_about_outdated_secret_files_is_shortened_but_keeps_the_suggested_fix(cause):
    found = [UnreadFile(f"{number:064x}"[::-1], cause, "t" * 128) for number in range(1000)]
    text = describe_unread_files(found, is_restarting=False)
    assert len(text) <= ERROR_LENGTH
    assert "(997 more)" in text
    assert "run `docker " in text
    assert ("`secrets:` entry or that mount" in text) is (cause is Cause.COVERED)
