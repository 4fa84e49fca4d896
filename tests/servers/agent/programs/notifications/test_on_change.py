"""The agent notifies a service of changed files by a signal, or by a command run as the service."""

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
from tests.harness.components.node import wait_for_exit, wait_until_closed
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import reachable_directory, unmount_afterwards
from tests.harness.host.processes import find_sleeps
from tests.harness.polling import poll_until
from tests.servers.agent.programs.services import start_exec

pytestmark = pytest.mark.needs_root

RED, UID = "id-red", 61_001
# Not HUP: a shell that was started with a signal ignored, as by nohup, cannot trap it.
WAITS_FOR_USR1 = "trap 'cat /run/secrets/a; exit 7' USR1; sleep 60 & echo ready; wait"


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    with reachable_directory() as run_dir, unmount_afterwards(run_dir):
        yield AgentConfig(data_dir=tmp_path / "data", run_dir=run_dir)


@asynccontextmanager
async def run_agent_with(config: AgentConfig, red: ServiceAssignment) -> AsyncIterator[TlsPeer]:
    async with serve_peer(TlsPeer(red)) as manager:
        enrol_agent(config, manager)
        async with run_agent(config):
            await poll_until(lambda: bool(manager.acks))
            yield manager


async def rotate(manager: TlsPeer, red: ServiceAssignment, version: int = 2) -> None:
    files = build_service_assignment("red", ("a", version), uid=UID).files
    await manager.push(msgspec.structs.replace(red, files=files))
    await poll_until(lambda: len(manager.acks) == version)


async def test_service_gets_its_reload_signal_after_a_secret_rotation(
    config: AgentConfig,
):
    red = msgspec.structs.replace(
        build_service_assignment("red", ("a", 1), uid=UID), on_change_signal="USR1"
    )
    async with run_agent_with(config, red) as manager:
        process = await start_exec(config, "sh", "-c", WAITS_FOR_USR1)
        assert process.stdout is not None
        assert await process.stdout.readline() == b"ready\n"
        await rotate(manager, red)
        done = await wait_for_exit(process)
    assert done.code == 7
    assert done.stdout == "value of a version 2"


async def test_reload_signal_is_not_sent_to_a_process_without_a_signal_handler(config: AgentConfig):
    """A backup job or a shell has no handler, so HUP or USR1 would kill it at each rotation."""
    red = msgspec.structs.replace(
        build_service_assignment("red", ("a", 1), uid=UID), on_change_signal="USR1"
    )
    async with run_agent_with(config, red) as manager:
        backup = await start_exec(config, "sh", "-c", "echo ready; read line; exit 3")
        process = await start_exec(config, "sh", "-c", WAITS_FOR_USR1)
        for program in (backup, process):
            assert program.stdout is not None
            assert await program.stdout.readline() == b"ready\n"
        await rotate(manager, red)
        assert (await wait_for_exit(process)).code == 7
        assert (await wait_for_exit(backup, b"\n")).code == 3


async def test_sigterm_used_as_reload_signal_is_sent_even_to_a_process_without_a_handler(
    config: AgentConfig,
):
    """The agent normally skips programs that have no handler for the on-change signal. SIGTERM is
    an exception, because operators choose it so that the program exits and is restarted.
    """
    red = msgspec.structs.replace(
        build_service_assignment("red", ("a", 1), uid=UID), on_change_signal="TERM"
    )
    async with run_agent_with(config, red) as manager:
        process = await start_exec(config, "sh", "-c", "echo ready; read line")
        assert process.stdout is not None
        assert await process.stdout.readline() == b"ready\n"
        await rotate(manager, red)
        assert await wait_until_closed(process) == 128 + signal.SIGTERM


async def test_reload_command_runs_as_the_service_user_with_the_new_secret_files(
    config: AgentConfig,
):
    with reachable_directory() as shared:
        shared.chmod(0o777)
        seen = shared / "seen"
        script = f"id -u > {seen}.new; cat /run/secrets/a >> {seen}.new; mv {seen}.new {seen}"
        red = msgspec.structs.replace(
            build_service_assignment("red", ("a", 1), uid=UID),
            on_change_command=("sh", "-c", script),
        )
        async with run_agent_with(config, red) as manager:
            assert not seen.exists()  # the first mount is no change
            await rotate(manager, red)
            await poll_until(seen.exists)
            assert seen.read_text() == f"{UID}\nvalue of a version 2"


async def test_failure_to_reload_a_service_after_a_rotation_is_reported_to_the_manager(
    config: AgentConfig,
):
    """A program that was not notified of a rotation keeps using the old password. Without a report,
    nobody would notice until that password is revoked and the program's logins fail.
    """
    with reachable_directory() as shared:
        shared.chmod(0o777)
        fixed = shared / "mended"
        red = msgspec.structs.replace(
            build_service_assignment("red", ("a", 1), uid=UID),
            on_change_signal="HUP", on_change_command=("sh", "-c", f"test -e {fixed} || exit 3"),
        )  # fmt: skip
        async with run_agent_with(config, red) as manager:
            process = await start_exec(config, "sh", "-c", "echo ready; read line")
            assert process.stdout is not None
            assert await process.stdout.readline() == b"ready\n"
            await rotate(manager, red)
            notified = manager.notified
            error = "no program handles SIGHUP; the command ended with exit status 3"
            failed = OnChangeResult(RED, (VersionKey("a", 2),), error, codes=("not_notified",))
            await poll_until(lambda: failed in notified)
            notified.clear()
            await manager.cut()
            await poll_until(lambda: notified == [failed])
            await wait_for_exit(process, b"\n")
            fixed.touch()
            await rotate(manager, red, 3)
            await poll_until(lambda: notified[-1] == OnChangeResult(RED, (VersionKey("a", 3),)))


async def test_failed_reload_command_is_reported_again_after_the_service_is_updated(
    config: AgentConfig,
) -> None:
    """Updating a service makes the manager forget that its on-change command failed, so the agent
    must repeat the report.
    """
    red = msgspec.structs.replace(
        build_service_assignment("red", ("a", 1), uid=UID), on_change_command=("sh", "-c", "exit 3")
    )
    failed = OnChangeResult(
        RED, (VersionKey("a", 2),), "the command ended with exit status 3", codes=("not_notified",)
    )
    async with run_agent_with(config, red) as manager:
        await rotate(manager, red)
        notified = manager.notified
        await poll_until(lambda: notified == [failed])
        for version, spec_number, command in (
            (2, 2, red.on_change_command),
            (2, 3, ("true",)),
        ):
            files = build_service_assignment("red", ("a", version), uid=UID).files
            changed = msgspec.structs.replace(
                red, files=files, spec_number=spec_number, on_change_command=command
            )
            before = len(manager.acks)
            await manager.push(changed)
            await poll_until(lambda before=before: len(manager.acks) > before)
            if spec_number == 2:
                await poll_until(lambda: notified == [failed, failed])
        await poll_until(lambda: len(notified) > 2)
        assert notified[2:] == [OnChangeResult(RED, (VersionKey("a", 2),))]


async def test_failed_reload_command_is_retried_until_it_succeeds(config, monkeypatch):
    monkeypatch.setattr(on_change, "FIRST_RETRY_S", 0.1)
    with reachable_directory() as shared:
        shared.chmod(0o777)
        script = f"cd {shared}; mkdir failed && exit 3; mkdir succeeded"
        red = msgspec.structs.replace(
            build_service_assignment("red", ("a", 1), uid=UID),
            on_change_command=("sh", "-c", script),
        )
        async with run_agent_with(config, red) as manager:
            await rotate(manager, red)
            await poll_until((shared / "succeeded").exists)


async def test_hanging_reload_command_is_killed_after_its_timeout(
    config: AgentConfig,
):
    red = msgspec.structs.replace(
        build_service_assignment("red", ("a", 1), uid=UID),
        on_change_command=("sh", "-c", "exec sleep 3600"),
        on_change_timeout_s=3.0,
    )
    async with run_agent_with(config, red) as manager:
        await rotate(manager, red)
        await poll_until(lambda: bool(find_sleeps(UID, 3600)))
        await poll_until(lambda: not find_sleeps(UID, 3600))
        assert len(manager.sessions) == 1


async def test_several_rotations_during_a_running_reload_command_cause_only_one_rerun(
    config: AgentConfig,
):
    with reachable_directory() as shared:
        shared.chmod(0o777)
        seen, goes_on = shared / "seen", shared / "goes-on"
        script = f"cat /run/secrets/a >> {seen}; until test -e {goes_on}; do sleep 0.05; done"
        red = msgspec.structs.replace(
            build_service_assignment("red", ("a", 1), uid=UID),
            on_change_command=("sh", "-c", f"{script}; echo >> {seen}"),
            on_change_timeout_s=60.0,
        )
        async with run_agent_with(config, red) as manager:
            await rotate(manager, red)
            await poll_until(lambda: seen.exists() and "version 2" in seen.read_text())
            for version in (3, 4, 5):
                await rotate(manager, red, version)
            goes_on.touch()
            await poll_until(lambda: "version 5\n" in seen.read_text())
        assert seen.read_text().splitlines() == ["value of a version 2", "value of a version 5"]


@pytest.mark.threat("T-57")
@pytest.mark.parametrize("changed", [{"uid": UID + 1}, {"gid": UID + 1}, None])
async def test_reload_command_is_killed_when_the_service_is_removed_or_gets_a_new_uid_or_gid(
    config: AgentConfig, changed: dict[str, int] | None
) -> None:
    red = msgspec.structs.replace(
        build_service_assignment("red", ("a", 1), uid=UID),
        on_change_command=("sh", "-c", "setsid sleep 3600 & exec sleep 3600"),
        on_change_timeout_s=300.0,
    )
    async with run_agent_with(config, red) as manager:
        await rotate(manager, red)
        await poll_until(lambda: len(find_sleeps(UID, 3600)) >= 2)
        left = [] if changed is None else [msgspec.structs.replace(red, **changed)]
        await manager.push(*left)
        await poll_until(lambda: not find_sleeps(UID, 3600))


@pytest.mark.threat("T-57")
async def test_signal_queued_for_removed_service_is_not_sent_to_new_service_with_same_name(
    config: AgentConfig,
) -> None:
    """An on-change signal can wait in a queue behind a slow on-change command. Meanwhile, a new
    service may take over the removed service's name and uid, so its programs could be mistaken for
    the intended recipients.
    """
    with reachable_directory() as shared:
        shared.chmod(0o777)
        began = shared / "began"
        command = ("sh", "-c", f"touch {began}; exec sleep 3600")
        red = msgspec.structs.replace(
            build_service_assignment("red", ("a", 1), uid=UID),
            on_change_signal="USR1", on_change_command=command, on_change_timeout_s=300.0,
        )  # fmt: skip
        blue = msgspec.structs.replace(
            build_service_assignment("red", ("b", 1), uid=UID), service_id="id-blue"
        )
        async with run_agent_with(config, red) as manager:
            await rotate(manager, red)
            await poll_until(began.exists)
            await rotate(manager, red, 3)
            await manager.push(blue)
            await poll_until(lambda: len(manager.acks) == 4)
            # The agent signals only programs that have a handler.
            script = "trap 'exit 7' USR1; sleep 3 & echo ready; wait"
            process = await start_exec(config, "sh", "-c", script)
            assert process.stdout is not None
            assert await process.stdout.readline() == b"ready\n"
            done = await wait_for_exit(process)
    assert done.code == 0


async def test_agent_keeps_running_if_a_reload_command_cannot_be_started(
    config: AgentConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Starting a command can fail, for example when the machine's process limit is reached."""
    monkeypatch.setattr(sys, "executable", "/nonexistent/python")
    red = msgspec.structs.replace(
        build_service_assignment("red", ("a", 1), uid=UID), on_change_command=("true",)
    )
    async with run_agent_with(config, red) as manager:
        for version in (2, 3):
            await rotate(manager, red, version)
        assert len(manager.sessions) == 1
