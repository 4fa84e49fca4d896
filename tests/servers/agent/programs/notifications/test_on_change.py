"""A service is told of new files: by a signal, or by a command that is the service."""

import signal
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.programs.notifications import on_change
from strongroom.cluster.protocol.wire import OnChangeResult, ServiceAssignment, VersionKey
from tests.harness.components.node import finished
from tests.harness.components.running_agent import enrol, running, until
from tests.harness.fakes.scripted_peer import service
from tests.harness.fakes.tls_peer import TlsPeer, served
from tests.harness.host.mounts import mounts_taken_away, reachable_directory
from tests.servers.agent.programs.services import start

pytestmark = pytest.mark.needs_root

RED, UID = "id-red", 61_001
# Not HUP: a shell that was started with a signal ignored, as by nohup, cannot trap it.
WAITS_FOR_USR1 = "trap 'cat /run/secrets/a; exit 7' USR1; sleep 60 & echo ready; wait"


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    with reachable_directory() as run_dir, mounts_taken_away(run_dir):
        yield AgentConfig(data_dir=tmp_path / "data", run_dir=run_dir)


@asynccontextmanager
async def placed(config: AgentConfig, red: ServiceAssignment) -> AsyncIterator[TlsPeer]:
    async with served(TlsPeer(red)) as manager:
        enrol(config, manager)
        async with running(config):
            await until(lambda: bool(manager.acks))
            yield manager


async def rotate(manager: TlsPeer, red: ServiceAssignment, version: int = 2) -> None:
    files = service("red", ("a", version), uid=UID).files
    await manager.push(msgspec.structs.replace(red, files=files))
    await until(lambda: len(manager.acks) == version)


async def test_signal_reaches_the_program_after_its_files_changed(config: AgentConfig) -> None:
    red = msgspec.structs.replace(service("red", ("a", 1), uid=UID), on_change_signal="USR1")
    async with placed(config, red) as manager:
        process = await start(config, "sh", "-c", WAITS_FOR_USR1)
        assert process.stdout is not None
        assert await process.stdout.readline() == b"ready\n"
        await rotate(manager, red)
        done = await finished(process)
    assert done.code == 7
    assert done.stdout == "value of a version 2"


async def test_signal_ends_nothing_that_runs_beside_the_service(config: AgentConfig) -> None:
    """A backup or a shell has no handler: HUP or USR1 would end it at each rotation."""
    red = msgspec.structs.replace(service("red", ("a", 1), uid=UID), on_change_signal="USR1")
    async with placed(config, red) as manager:
        backup = await start(config, "sh", "-c", "echo ready; read line; exit 3")
        process = await start(config, "sh", "-c", WAITS_FOR_USR1)
        for one in (backup, process):
            assert one.stdout is not None
            assert await one.stdout.readline() == b"ready\n"
        await rotate(manager, red)
        assert (await finished(process)).code == 7
        assert (await finished(backup, b"\n")).code == 3


async def test_signal_that_ends_programs_reaches_one_without_a_handler(config: AgentConfig) -> None:
    """For a program that whoever started it starts again."""
    red = msgspec.structs.replace(service("red", ("a", 1), uid=UID), on_change_signal="TERM")
    async with placed(config, red) as manager:
        process = await start(config, "sh", "-c", "echo ready; read line")
        assert process.stdout is not None
        assert await process.stdout.readline() == b"ready\n"
        await rotate(manager, red)
        assert await process.wait() == 128 + signal.SIGTERM


async def test_command_runs_as_the_service_and_sees_the_new_files(config: AgentConfig) -> None:
    with reachable_directory() as shared:
        shared.chmod(0o777)
        seen = shared / "seen"
        script = f"id -u > {seen}.new; cat /run/secrets/a >> {seen}.new; mv {seen}.new {seen}"
        red = msgspec.structs.replace(
            service("red", ("a", 1), uid=UID), on_change_command=("sh", "-c", script)
        )
        async with placed(config, red) as manager:
            assert not seen.exists()  # the first mount is no change
            await rotate(manager, red)
            await until(seen.exists)
            assert seen.read_text() == f"{UID}\nvalue of a version 2"


async def test_managers_learn_which_programs_were_not_notified(config: AgentConfig) -> None:
    """A program that was not goes on with the old credential, and a hook then retires that."""
    with reachable_directory() as shared:
        shared.chmod(0o777)
        mended = shared / "mended"
        red = msgspec.structs.replace(
            service("red", ("a", 1), uid=UID),
            on_change_signal="HUP", on_change_command=("sh", "-c", f"test -e {mended} || exit 3"),
        )  # fmt: skip
        async with placed(config, red) as manager:
            process = await start(config, "sh", "-c", "echo ready; read line")
            assert process.stdout is not None
            assert await process.stdout.readline() == b"ready\n"
            # To a manager of 0.1.0 the agent says nothing, and the session goes on.
            await rotate(manager, red)
            notified = manager.notified = []
            await manager.cut()
            error = "no program handles SIGHUP; the command ended with exit status 3"
            await until(lambda: notified == [OnChangeResult(RED, (VersionKey("a", 2),), error)])
            await finished(process, b"\n")
            mended.touch()
            await rotate(manager, red, 3)
            await until(lambda: notified[-1] == OnChangeResult(RED, (VersionKey("a", 3),)))


async def test_failure_is_reported_again_with_each_spec_until_another_way_succeeds(
    config: AgentConfig,
) -> None:
    """A manager forgets it when the spec changes, and the programs are still not notified."""
    red = msgspec.structs.replace(
        service("red", ("a", 1), uid=UID), on_change_command=("sh", "-c", "exit 3")
    )
    failed = OnChangeResult(RED, (VersionKey("a", 2),), "the command ended with exit status 3")
    async with placed(config, red) as manager:
        await rotate(manager, red)
        notified = manager.notified = []
        await manager.cut()
        await until(lambda: notified == [failed])
        for version, spec_number, command in (
            (2, 2, red.on_change_command),
            (2, 3, ("true",)),
        ):
            files = service("red", ("a", version), uid=UID).files
            changed = msgspec.structs.replace(
                red, files=files, spec_number=spec_number, on_change_command=command
            )
            before = len(manager.acks)
            await manager.push(changed)
            await until(lambda before=before: len(manager.acks) > before)
            if spec_number == 2:
                await until(lambda: notified == [failed, failed])
        await until(lambda: len(notified) > 2)
        assert notified[2:] == [OnChangeResult(RED, (VersionKey("a", 2),))]


async def test_failed_command_runs_again_until_it_succeeds(config, monkeypatch):
    monkeypatch.setattr(on_change, "FIRST_RETRY_S", 0.1)
    with reachable_directory() as shared:
        shared.chmod(0o777)
        script = f"cd {shared}; mkdir failed && exit 3; mkdir succeeded"
        red = msgspec.structs.replace(
            service("red", ("a", 1), uid=UID), on_change_command=("sh", "-c", script)
        )
        async with placed(config, red) as manager:
            await rotate(manager, red)
            await until((shared / "succeeded").exists)


async def test_command_that_hangs_is_ended_and_the_agent_goes_on(config: AgentConfig) -> None:
    with reachable_directory() as shared:
        shared.chmod(0o777)
        began = shared / "began"
        red = msgspec.structs.replace(
            service("red", ("a", 1), uid=UID),
            on_change_command=("sh", "-c", f"echo $$ > {began}; exec sleep 3600"),
            on_change_timeout_s=3.0,
        )
        async with placed(config, red) as manager:
            await rotate(manager, red)
            await until(began.exists)
            await until(lambda: not any(_is_sleeping(p) for p in Path("/proc").iterdir()))
            assert len(manager.sessions) == 1


async def test_changes_that_pile_up_are_one_more_reaction_to_the_newest(
    config: AgentConfig,
) -> None:
    with reachable_directory() as shared:
        shared.chmod(0o777)
        seen, goes_on = shared / "seen", shared / "goes-on"
        script = f"cat /run/secrets/a >> {seen}; until test -e {goes_on}; do sleep 0.05; done"
        red = msgspec.structs.replace(
            service("red", ("a", 1), uid=UID),
            on_change_command=("sh", "-c", f"{script}; echo >> {seen}"),
            on_change_timeout_s=60.0,
        )
        async with placed(config, red) as manager:
            await rotate(manager, red)
            await until(lambda: seen.exists() and "version 2" in seen.read_text())
            for version in (3, 4, 5):
                await rotate(manager, red, version)
            goes_on.touch()
            await until(lambda: "version 5\n" in seen.read_text())
        assert seen.read_text().splitlines() == ["value of a version 2", "value of a version 5"]


@pytest.mark.threat("T-57")
@pytest.mark.parametrize("changed", [{"uid": UID + 1}, {"gid": UID + 1}, None])
async def test_commands_end_with_the_service_or_its_identity(
    config: AgentConfig, changed: dict[str, int] | None
) -> None:
    with reachable_directory() as shared:
        shared.chmod(0o777)
        began = shared / "began"
        red = msgspec.structs.replace(
            service("red", ("a", 1), uid=UID),
            on_change_command=("sh", "-c", f"touch {began}; setsid sleep 3600 & exec sleep 3600"),
            on_change_timeout_s=300.0,
        )
        async with placed(config, red) as manager:
            await rotate(manager, red)
            await until(began.exists)
            left = [] if changed is None else [msgspec.structs.replace(red, **changed)]
            await manager.push(*left)
            await until(lambda: not any(_is_sleeping(p) for p in Path("/proc").iterdir()))


@pytest.mark.threat("T-57")
async def test_signal_of_a_removed_service_reaches_nobody_of_its_name(config: AgentConfig) -> None:
    """Red's signal waits behind its command when blue has name, path and uid."""
    with reachable_directory() as shared:
        shared.chmod(0o777)
        began = shared / "began"
        command = ("sh", "-c", f"touch {began}; exec sleep 3600")
        red = msgspec.structs.replace(
            service("red", ("a", 1), uid=UID),
            on_change_signal="USR1", on_change_command=command, on_change_timeout_s=300.0,
        )  # fmt: skip
        blue = msgspec.structs.replace(service("red", ("b", 1), uid=UID), service_id="id-blue")
        async with placed(config, red) as manager:
            await rotate(manager, red)
            await until(began.exists)
            await rotate(manager, red, 3)
            await manager.push(blue)
            await until(lambda: len(manager.acks) == 4)
            process = await start(config, "sh", "-c", "echo ready; exec sleep 3")
            assert process.stdout is not None
            assert await process.stdout.readline() == b"ready\n"
            done = await finished(process)
    assert done.code == 0


async def test_agent_outlives_a_command_that_cannot_be_started(
    config: AgentConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As where all the processes there may be are taken."""
    monkeypatch.setattr(sys, "executable", "/nonexistent/python")
    red = msgspec.structs.replace(service("red", ("a", 1), uid=UID), on_change_command=("true",))
    async with placed(config, red) as manager:
        for version in (2, 3):
            await rotate(manager, red, version)
        assert len(manager.sessions) == 1


def _is_sleeping(process: Path) -> bool:
    try:
        status = (process / "status").read_text()
        return f"Uid:\t{UID}\t" in status and b"3600" in (process / "cmdline").read_bytes()
    except OSError:
        return False
