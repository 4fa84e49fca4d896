"""Fixtures and helpers for tests of health checks and on-change commands on a running agent."""

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.programs.commands.service_command import CommandScheduler
from strongroom.agent.programs.confinement.privileges import MEMORY_BYTES
from strongroom.agent.programs.monitoring.health_checks import HealthChecks
from strongroom.cluster.protocol.wire import HealthCheck, HealthReport, ServiceAssignment
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import reachable_directory, unmount_afterwards
from tests.harness.polling import poll_until

RED, UID = "id-red", 61_002
TAKES_TOO_MUCH = f"bytearray({MEMORY_BYTES})"


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    with reachable_directory() as run_dir, unmount_afterwards(run_dir):
        yield AgentConfig(data_dir=tmp_path / "data", run_dir=run_dir)


@pytest.fixture
def shared() -> Iterator[Path]:
    """A directory that every service may write to."""
    with reachable_directory() as directory:
        directory.chmod(0o777)
        yield directory


def build_shell_check(script: str, timeout_s: float = 10.0, retries: int = 1) -> HealthCheck:
    return HealthCheck("exec", ("/bin/sh", "-c", script), "", 0.5, timeout_s, retries)


def build_red(check: HealthCheck, version: int = 1, **changes: object) -> ServiceAssignment:
    plain = build_service_assignment("red", ("a", version), uid=UID)
    return msgspec.structs.replace(plain, health=check, **changes)


@asynccontextmanager
async def run_agent_with(
    config: AgentConfig, *services: ServiceAssignment
) -> AsyncIterator[TlsPeer]:
    async with serve_peer(TlsPeer(*services)) as manager:
        enrol_agent(config, manager)
        async with run_agent(config):
            await poll_until(lambda: bool(manager.acks))
            yield manager


async def assign_services(manager: TlsPeer, *services: ServiceAssignment) -> None:
    acks = len(manager.acks)
    await manager.push(*services)
    await poll_until(lambda: len(manager.acks) > acks)


async def wait_for_health_report(manager: TlsPeer, count: int = 1) -> HealthReport:
    await poll_until(lambda: len(manager.health) >= count)
    return manager.health[count - 1]


def get_verdict(report: HealthReport) -> tuple[bool, str]:
    return report.healthy, report.detail


async def run_health_check(check: HealthCheck) -> tuple[bool, str]:
    """Run `check` once, and return whether it passed and the message that explains the result.

    Health checks that run a command are not supported.
    """
    clock = ManualClock(datetime(2026, 1, 1, tzinfo=UTC))
    async with asyncio.TaskGroup() as group:
        checks = HealthChecks(None, Path, clock, group)
        checks.follow([build_red(check)])
        clock.advance(1.0)
        checks.begin_due()
        reports = await poll_until(lambda: checks.reports(1))
        checks.cancel()
    return get_verdict(reports[0])


async def start_exec(config: AgentConfig, *command: str) -> asyncio.subprocess.Process:
    pipe = asyncio.subprocess.PIPE
    program = [sys.executable, "-m", "strongroom.agent.cli.main", "exec", "--service", "red"]
    program += ["--run-dir", str(config.run_dir), "--", *command]
    return await asyncio.create_subprocess_exec(*program, stdin=pipe, stdout=pipe, stderr=pipe)


def build_command_of_agent(run_dir: Path, name: str, service_id: str) -> list[str]:
    """Return the words before a command that make it run as a health check of the agent does."""
    script = (
        "import os, pathlib, sys; from strongroom.agent.cli import forks; "
        "run_dir, name, service_id, *command = sys.argv[1:]; forks.import_for_exec(); "
        "given = forks.Arguments(name, command, pathlib.Path(run_dir), os.getppid(), service_id); "
        "sys.exit(forks.execute(given))"
    )
    return [sys.executable, "-c", script, str(run_dir), name, service_id]


async def start_command_of_agent(
    run_dir: Path, name: str, service_id: str, *command: str
) -> asyncio.subprocess.Process:
    pipe, words = asyncio.subprocess.PIPE, build_command_of_agent(run_dir, name, service_id)
    return await asyncio.create_subprocess_exec(
        *words, *command, stdin=pipe, stdout=pipe, stderr=pipe
    )


async def hold_slot(
    scheduler: CommandScheduler, began: list[int], number: int, *, is_check: bool = True
) -> None:
    async with scheduler.slot(is_check=is_check):
        began.append(number)
        await asyncio.Event().wait()
