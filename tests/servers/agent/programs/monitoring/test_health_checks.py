"""Health checks run with the service's uid and a timeout, and their output is never shown."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import msgspec
import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.host import processes
from strongroom.agent.programs.commands.service_command import ServiceCommands
from strongroom.cluster.protocol.wire import (
    HealthCheck,
    HealthReport,
    VersionKey,
)
from tests.harness.components.node import wait_until_closed
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.processes import find_sleeps, list_children
from tests.harness.polling import poll_until
from tests.servers.agent.programs.services import (
    RED,
    UID,
    assign_services,
    build_red,
    build_shell_check,
    config,
    get_verdict,
    run_agent_with,
    run_health_check,
    shared,
    start_exec,
    wait_for_health_report,
)

__all__ = ["config", "shared"]  # fixtures

pytestmark = pytest.mark.needs_root


def find_service_pids(word: str) -> list[int]:
    """Return the pids under the service's uid that have `word` in their command line."""
    found = []
    for process in Path("/proc").iterdir():
        try:
            mine = process.name.isdigit() and process.stat().st_uid == UID
            if mine and word.encode() in (process / "cmdline").read_bytes():
                found.append(int(process.name))
        except OSError:
            continue
    return found


# --- commands ------------------------------------------------------------------------------------


@pytest.mark.threat("T-35")
async def test_health_command_runs_as_the_service_user_with_the_current_secret_files(
    config: AgentConfig, shared: Path
) -> None:
    seen = shared / "seen"
    check = build_shell_check(
        f"id -u > {seen}; grep Cap /proc/self/status >> {seen}; env >> {seen};"
        " grep -q 'version 1' /run/secrets/a || exit 3"
    )
    async with run_agent_with(config, build_red(check)) as manager:
        first = await wait_for_health_report(manager)
        assert first == HealthReport(RED, 1, (VersionKey("a", 1),), healthy=True)
        lines = seen.read_text().splitlines()
        assert lines[0] == str(UID)
        capabilities = [line.split()[1] for line in lines if line.startswith("Cap")]
        assert set(capabilities) == {"0" * 16}
        assert not any(name in seen.read_text() for name in ("PYTHON", "value of"))
        await assign_services(manager, build_red(check, version=2))
        second = await wait_for_health_report(manager, 2)
        assert second == HealthReport(RED, 1, (VersionKey("a", 2),), False, "exit status 3")


async def test_failed_health_command_is_reported_with_exit_status(config: AgentConfig) -> None:
    commands = {
        "exit status 7": ("/bin/sh", "-c", "exit 7"),
        "exit status 137": ("/bin/sh", "-c", "kill -9 $$"),
        "exit status 127": ("/nonexistent/check",),
        "exit status 126": ("/etc/hostname",),
    }
    services = [
        msgspec.structs.replace(
            build_service_assignment(f"s{number}", (f"a{number}", 1), uid=UID + number),
            health=HealthCheck("exec", command, "", 0.5, 10.0, 1),
        )
        for number, command in enumerate(commands.values())
    ]
    async with run_agent_with(config, *services) as manager:
        await wait_for_health_report(manager, len(commands))
        found = {health.service_id: get_verdict(health) for health in manager.health}
    assert found == {f"id-s{n}": (False, detail) for n, detail in enumerate(commands)}


async def test_hanging_health_check_is_killed_and_does_not_delay_delivery(config: AgentConfig):
    # The inner shell is in a process group of its own and ignores TERM, HUP and INT.
    hangs = build_shell_check("trap '' TERM HUP INT; setsid sleep 3611 & sleep 3611", timeout_s=3.0)
    blue = msgspec.structs.replace(
        build_service_assignment("blue", ("b", 1), uid=UID + 1),
        health=build_shell_check("exit 0", retries=1),
    )
    async with run_agent_with(config, build_red(hangs), blue) as manager:
        await poll_until(lambda: len(find_sleeps(UID, 3611)) == 2)
        await assign_services(
            manager, build_red(hangs), build_service_assignment("blue", ("b", 2), uid=UID + 1)
        )
        assert find_service_pids("3611"), "new files came while the check hung"
        await poll_until(lambda: any(health.service_id == RED for health in manager.health))
        report = next(health for health in manager.health if health.service_id == RED)
        assert get_verdict(report) == (False, "timed out after 3 s")
        assert len(manager.sessions) == 1
        await poll_until(lambda: not find_service_pids("3611"))


@pytest.mark.threat("T-59")
async def test_hanging_health_checks_do_not_block_check_of_other_service(config: AgentConfig):
    sleepers = [
        msgspec.structs.replace(
            build_service_assignment(f"s{number}", (f"s{number}", 1), uid=UID + number),
            health=build_shell_check("exec sleep 3617", timeout_s=300.0),
        )
        for number in range(1, 10)
    ]
    healthy = msgspec.structs.replace(
        build_service_assignment("z", ("z", 1), uid=UID), health=build_shell_check("exit 0")
    )
    async with run_agent_with(config, *sleepers, healthy) as manager:
        report = await wait_for_health_report(manager)
        assert report.service_id == "id-z"
        assert report.healthy is True


async def test_removing_service_kills_its_running_health_check(config: AgentConfig) -> None:
    check = build_shell_check("exec sleep 3612", timeout_s=300.0)
    async with run_agent_with(config, build_red(check)) as manager:
        await poll_until(lambda: bool(find_sleeps(UID, 3612)))
        await assign_services(manager)
        await poll_until(lambda: not find_service_pids("3612"))
        assert manager.health == []


async def test_health_check_is_killed_at_agent_stop_and_rerun_after_restart(config: AgentConfig):
    check = build_shell_check(
        "grep -q 'version 1' /run/secrets/a && exit 0; exec sleep 3613", timeout_s=300.0
    )
    async with serve_peer(TlsPeer(build_red(check))) as manager:
        enrol_agent(config, manager)
        async with run_agent(config):
            await wait_for_health_report(manager)
            await assign_services(manager, build_red(check, version=2))
            await poll_until(lambda: bool(find_sleeps(UID, 3613)))
        await poll_until(lambda: not find_service_pids("3613"))
        async with run_agent(config):
            await poll_until(lambda: bool(find_sleeps(UID, 3613)))
            assert len(manager.health) == 1


async def test_health_is_reported_again_after_reconnect(config: AgentConfig) -> None:
    async with run_agent_with(config, build_red(build_shell_check("exit 0"))) as manager:
        first = await wait_for_health_report(manager)
        await manager.cut()
        assert await wait_for_health_report(manager, 2) == first
        assert len(manager.peers) == 2


@pytest.mark.threat("T-35")
async def test_health_check_output_is_neither_reported_nor_logged(
    config: AgentConfig, shared: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    printed = shared / "printed"
    check = build_shell_check(
        f"cat /run/secrets/a; cat /run/secrets/a >&2; touch {printed}; exit 4"
    )
    async with run_agent_with(config, build_red(check)) as manager:
        report = await wait_for_health_report(manager)
        assert printed.exists(), "the control: it did run, and had the value to print"
        assert get_verdict(report) == (False, "exit status 4")
    assert "value of a" not in "".join(capfd.readouterr())


async def test_cancelled_health_command_leaves_no_running_or_zombie_process(config: AgentConfig):
    """In a container, there may be no init process to reap orphans. Unless the agent reaps a
    cancelled command itself, zombie processes would pile up.
    """
    async with run_agent_with(config, build_service_assignment("red", ("a", 1), uid=UID)):
        others = set(list_children(os.getpid()))
        with closing(ServiceCommands(config.run_dir)) as commands:
            command = ("/bin/sh", "-c", "setsid sleep 3616 & sleep 3616")
            began = asyncio.create_task(commands.run(RED, "red", command, 300.0))
            await poll_until(lambda: len(find_sleeps(UID, 3616)) == 2)
            (server,) = set(list_children(os.getpid())) - others
            (supervisor,) = list_children(server)
            began.cancel()
            with pytest.raises(asyncio.CancelledError):
                await began
            assert find_service_pids("") == []
            assert not Path(f"/proc/{supervisor}").exists()


# --- the service's process ----------------------------------------------------------------------


def record_calls(function, calls: list[str]):
    """Wrap `function` so that each call appends the function's name to `calls`."""

    def call(*arguments):
        calls.append(function.__name__)
        return function(*arguments)

    return call


async def test_health_check_does_not_mistake_a_reload_command_for_the_running_service(
    config: AgentConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    assignment = build_red(
        HealthCheck("process", (), "", 0.5, 5.0, 1),
        on_change_command=("/bin/sh", "-c", "exec sleep 3614"),
        on_change_timeout_s=60.0,
    )
    async with run_agent_with(config, assignment) as manager:
        assert get_verdict(await wait_for_health_report(manager)) == (False, "not running")
        files = build_service_assignment("red", ("a", 2), uid=UID).files
        await assign_services(manager, msgspec.structs.replace(assignment, files=files))
        await poll_until(lambda: bool(find_sleeps(UID, 3614)))
        report = await wait_for_health_report(manager, 2)
        assert report.mounted == (VersionKey("a", 2),)
        assert get_verdict(report) == (False, "not running")
        assert find_service_pids("3614"), "the command of on_change still runs"
        process = await start_exec(config, "sh", "-c", "echo ready; exec sleep 3615")
        assert process.stdout is not None
        assert await process.stdout.readline() == b"ready\n"
        assert get_verdict(await wait_for_health_report(manager, 3)) == (True, "")
        calls: list[str] = []
        for name in ("_list_processes", "_is_program"):
            monkeypatch.setattr(processes, name, record_calls(getattr(processes, name), calls))
        await poll_until(lambda: "_is_program" in calls)
        assert "_list_processes" not in calls, "a program that was found is not searched for again"
        process.send_signal(signal.SIGKILL)
        await wait_until_closed(process)
        assert get_verdict(await wait_for_health_report(manager, 4)) == (False, "not running")


# --- http: without a node around it ---------------------------------------------------------------


@asynccontextmanager
async def serve_http(response: bytes, *, close: bool) -> AsyncIterator[tuple[int, list[bytes]]]:
    """Serve a fixed response to every request. Yield the port and the list of requests."""
    requests: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            requests.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(response)
            await writer.drain()
            if not close:
                await reader.read()
        except OSError:
            pass
        finally:
            writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        yield server.sockets[0].getsockname()[1], requests
    finally:
        server.close()


def build_http_check(port: int, timeout_s: float = 10.0) -> HealthCheck:
    return HealthCheck("http", (), f"http://localhost:{port}/up?x=1", 0.5, timeout_s, 1)


@pytest.mark.parametrize(
    ("response", "close", "expected"),
    [
        (b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\n", False, (True, "")),
        (b"HTTP/1.1 204 No Content\r\n\r\n", True, (True, "")),
        (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", True, (True, "")),
        (b"HTTP/1.1 302 Found\r\nlocation: http://10.0.0.1/\r\n\r\n", True, (True, "")),
        (b"HTTP/1.1 404 value\r\n\r\nvalue", True, (False, "http status 404")),
        (b"HTTP/1.1 503 Busy\r\n\r\n", True, (False, "http status 503")),
        (b"", True, (False, "no http answer")),
        (b"SSH-2.0-x\r\n", True, (False, "no http answer")),
        (b"HTTP/1.1 200 OK\r\nx: " + b"y" * 100_000, False, (False, "no http answer")),
        (b"HTTP/1.1 100 Continue\r\n\r\n" * 10_000, False, (False, "no http answer")),
    ],
    ids=range(10),
)
async def test_http_check_is_healthy_only_for_2xx_or_3xx_response(
    response: bytes, close: bool, expected: tuple[bool, str]
) -> None:
    async with serve_http(response, close=close) as (port, requests):
        assert await run_health_check(build_http_check(port)) == expected
    assert requests[0].startswith(b"GET /up?x=1 HTTP/1.1\r\n")
    assert f"host: localhost:{port}\r\n".encode() in requests[0].lower()


async def test_http_check_times_out_on_silent_server() -> None:
    async with serve_http(b"", close=False) as (port, _):
        assert await run_health_check(build_http_check(port, 0.2)) == (
            False,
            "timed out after 0.2 s",
        )


async def test_http_check_fails_on_closed_port() -> None:
    async with serve_http(b"", close=True) as (port, _):
        pass
    assert await run_health_check(build_http_check(port)) == (False, "no connection")


@pytest.mark.threat("T-35")
@pytest.mark.parametrize("url", ["http://10.255.255.1/", "https://127.0.0.1/", "nonsense"])
async def test_http_check_refuses_url_that_is_not_http_on_loopback(url: str) -> None:
    check = HealthCheck("http", (), url, 0.5, 5.0, 1)
    assert await run_health_check(check) == (False, "the url is not on loopback")


@pytest.mark.parametrize(
    ("check", "why"),
    [
        (build_shell_check("exit 0"), "given volumes"),
        (HealthCheck("process", (), "", 0.5, 5.0, 1), "given volumes"),
        (HealthCheck("oracle", (), "", 0.5, 5.0, 1), "upgrade"),
    ],
)
async def test_unsupported_health_check_fails_with_reason(check: HealthCheck, why: str) -> None:
    healthy, detail = await run_health_check(check)
    assert healthy is False
    assert why in detail
