"""The agent sets resource limits on health and on-change commands.

Programs started with `exec` inherit the limits of the calling process instead.
"""

import re
import resource
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from strongroom.agent.programs.commands.service_command import ServiceCommands
from strongroom.agent.programs.confinement.privileges import (
    FILE_BYTES,
    MEMORY_BYTES,
    OPEN_FILES,
    PROCESSES,
)
from tests.harness.components.node import PYTHON, Node, running_node, wait_until_closed
from tests.harness.host.mounts import reachable_directory
from tests.servers.agent.programs.services import TAKES_TOO_MUCH

pytestmark = pytest.mark.needs_root

SHOWN = "cat /proc/self/limits /proc/self/oom_score_adj"
# The children sleep, so that all count against the limit; they end with their pid namespace.
FORKS = """
import os, sys, time
for count in range(int(sys.argv[1])):
    if os.fork() == 0:
        time.sleep(3600)
"""


@pytest.fixture
def shared() -> Iterator[Path]:
    with reachable_directory() as directory:
        directory.chmod(0o777)
        yield directory


@pytest.fixture
async def node(shared: Path) -> AsyncIterator[Node]:
    async with running_node(shared) as running:
        yield running


async def run(node: Node, *command: str) -> int:
    """Run a command for a service, in the way that the agent runs health and on-change commands."""
    with closing(ServiceCommands(node.run_directory)) as commands:
        return await commands.run(node.ids["red"], "red", command, 300.0)


def parse_hard_limits(shown: str) -> dict[str, str]:
    found = re.findall(r"^(Max [a-z ]+?) {2,}\S+ +(\S+)", shown, re.MULTILINE)
    return dict(found)


@pytest.mark.threat("T-60")
async def test_command_started_by_agent_has_resource_limits_and_highest_oom_score(
    node: Node, shared: Path
):
    seen = shared / "seen"
    assert await run(node, "sh", "-c", f"{SHOWN} > {seen}") == 0
    limits = parse_hard_limits(seen.read_text())
    # The limit is added to the uid's existing processes, which other tests may have started.
    assert 0 <= int(limits["Max processes"]) - PROCESSES < PROCESSES
    assert int(limits["Max data size"]) == MEMORY_BYTES
    assert int(limits["Max file size"]) == FILE_BYTES
    assert int(limits["Max open files"]) == min(
        OPEN_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    )
    assert seen.read_text().splitlines()[-1] == "1000"


async def test_program_started_with_exec_inherits_the_resource_limits_of_the_caller(node: Node):
    done = await node.run_exec("red", "sh", "-c", SHOWN)
    own = Path("/proc/self/limits").read_text()
    found, expected = parse_hard_limits(done.stdout), parse_hard_limits(own)
    assert found.pop("Max core file size") == "1"
    del expected["Max core file size"]
    assert found == expected
    score = Path("/proc/self/oom_score_adj").read_text()
    assert done.stdout.splitlines()[-1] == score.strip()


@pytest.mark.threat("T-60")
async def test_health_or_reload_command_fails_when_it_exceeds_its_memory_or_process_limit(
    node: Node,
):
    assert await run(node, PYTHON, "-I", "-c", TAKES_TOO_MUCH) == 1
    assert await run(node, PYTHON, "-I", "-c", FORKS, str(2 * PROCESSES)) == 1
    assert await run(node, PYTHON, "-I", "-c", FORKS, "20") == 0


async def test_busy_service_does_not_use_up_the_process_limit_of_a_health_or_reload_command(
    node: Node,
):
    """The kernel counts processes per uid, and a command shares its uid with the service.

    So a busy service could use up the command's process limit before the command starts.
    """
    script = f"{FORKS}\nprint('ready', flush=True); time.sleep(3600)"
    service = await node.start_exec("red", PYTHON, "-I", "-c", script, str(PROCESSES + 10))
    assert service.stdout is not None
    assert await service.stdout.readline() == b"ready\n"
    try:
        assert await run(node, PYTHON, "-I", "-c", FORKS, "20") == 0
    finally:
        service.kill()
        await wait_until_closed(service)
