"""A service's command has exited when `ServiceCommands.run` returns or is cancelled."""

import asyncio
from contextlib import closing

import pytest

from strongroom.agent.programs.commands import service_command
from strongroom.agent.programs.commands.service_command import ServiceCommands
from tests.harness.components.node import running_node
from tests.harness.host.mounts import reachable_directory
from tests.harness.polling import poll_until


@pytest.mark.needs_root
@pytest.mark.threat("T-57")
async def test_cancelling_a_health_or_reload_command_twice_still_kills_the_process(monkeypatch):
    """If a service is removed while its command is already being stopped, the asyncio task is
    cancelled a second time. That must not interrupt the cleanup, or the command could still be
    running when a new service replaces the removed one.
    """
    ending, still_running = asyncio.Event(), []
    end = service_command._end

    async def slow_end(supervisor):
        ending.set()
        await asyncio.sleep(0.05)
        await end(supervisor)
        still_running.append(supervisor.is_running())

    monkeypatch.setattr(service_command, "_end", slow_end)
    with (
        reachable_directory() as directory,
        closing(ServiceCommands(directory / "run")) as commands,
    ):
        directory.chmod(0o777)
        began = directory / "began"
        command = ("sh", "-c", f"touch {began}; exec sleep 3600")
        async with running_node(directory) as node, asyncio.timeout(60):
            task = asyncio.create_task(commands.run(node.ids["red"], "red", command, 300.0))
            await poll_until(began.exists)
            task.cancel()
            await ending.wait()
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
    assert still_running == [False]
