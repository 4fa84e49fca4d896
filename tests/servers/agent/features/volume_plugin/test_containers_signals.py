"""The agent signals a container about changed secrets only once it has a handler for the signal."""

import asyncio
import signal
import subprocess
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

from strongroom.agent.features.volume_plugin import containers
from strongroom.agent.features.volume_plugin.running import Container
from strongroom.agent.features.volume_plugin.volumes import Volume
from strongroom.agent.host import linux
from strongroom.cluster.host.system_calls import open_pidfd


async def test_reload_signal_is_postponed_until_the_container_has_a_signal_handler(
    tmp_path, monkeypatch
):
    """The postponed signal must be sent even if the agent restarts in the meantime."""
    monkeypatch.setattr(containers, "AGAIN_S", 0.0)
    volume = Volume(name="shop_red", service="red", signal="USR1")
    program = await asyncio.create_subprocess_exec("cat", stdin=subprocess.PIPE)
    volumes = SimpleNamespace(
        one_scan=nullcontext,
        containers=lambda _: [Container(pidfd, "a", handled, (), Path("/proc/7/root"))],
        in_use=lambda: [(volume, SimpleNamespace(service_id="id-red"))],
        path=lambda _: None,
        held=lambda _: [],
        faults={},
        known={},
    )

    def new_agent(group=None):
        return containers.Containers(volumes, None, group, lambda: 0.0, None, tmp_path)

    with linux.closing(open_pidfd(program.pid)) as pidfd:
        handled = 0
        async with asyncio.TaskGroup() as group:
            new_agent(group).notify([volume])
            assert new_agent().find_unsignalled() == {"id-red"}
        assert new_agent().reports(1)[0].volumes[0].error == "container a does not handle SIGUSR1"
        handled = ~0
        assert new_agent().reports(1)[0].volumes[0].error == ""
        assert not new_agent().find_unsignalled()
    program.stdin.close()
    assert await program.wait() == -signal.SIGUSR1
