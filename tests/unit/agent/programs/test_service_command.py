"""Commands that run as a service are gone once `run` is over, however it ends."""

import asyncio
import subprocess

import pytest

from strongroom.agent.programs import service_command
from strongroom.agent.programs.service_command import ServiceCommands


@pytest.mark.threat("T-57")
async def test_a_command_is_ended_though_its_caller_is_cancelled_again(monkeypatch, tmp_path):
    """A service is removed while its command's time is over: the next one must not meet it."""
    ending, ended = asyncio.Event(), []
    end = service_command._end

    async def slow_end(process):
        ending.set()
        await asyncio.sleep(0.05)
        await end(process)
        ended.append(process.returncode)

    monkeypatch.setattr(service_command, "_end", slow_end)
    commands = ServiceCommands(tmp_path)
    task = asyncio.create_task(commands._run(("sleep",), ("3600",), 0.1))
    async with asyncio.timeout(60):
        await ending.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
    assert ended == [-9]


def test_a_command_starts_without_the_modules_that_load_slowly(tmp_path):
    """A health check pays for each import every second."""
    python, *words = ServiceCommands(tmp_path)._program("id", "web")
    argv = [python, "-X", "importtime", *words, "true"]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    loaded = {line.rpartition(" ")[2] for line in done.stderr.splitlines()}
    assert "strongroom.agent.programs.launch" in loaded
    assert not loaded & {"argparse", "dataclasses", "socket"}
