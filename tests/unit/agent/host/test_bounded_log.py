"""A program that retries a refused call does not fill the agent's log, on any socket."""

import asyncio
from collections import Counter

import pytest
from structlog.testing import capture_logs

from strongroom.agent.features.spiffe.server import SvidFeed
from strongroom.agent.host import bounded_log
from strongroom.agent.host.bounded_log import MAX_LINES, BoundedLog
from tests.harness.components.running_agent import run_agent
from tests.harness.polling import poll_until
from tests.servers.agent.features.volume_plugin.engine import call
from tests.servers.agent.features.volume_plugin.mounted_volumes import config, manager
from tests.unit.agent.workload.open_connections import build_request, keep_alive, run_loop, sockets

__all__ = ["config", "keep_alive", "manager", "sockets"]

CALLS = 3 * MAX_LINES


def count_events(lines):
    return Counter(line["event"] for line in lines)


async def test_log_lines_over_the_rate_limit_are_suppressed_and_their_count_is_logged(monkeypatch):
    monkeypatch.setattr(bounded_log, "PERIOD_S", 0.01)
    log = BoundedLog(socket="red")
    for _ in range(2):
        with capture_logs() as lines:
            log.warning("rare")
            for _ in range(MAX_LINES + 7):
                log.info("frequent")
            await poll_until(lambda: lines[-1]["event"] == "log.suppressed")
        assert count_events(lines) == {"frequent": MAX_LINES, "rare": 1, "log.suppressed": 1}
        assert lines[-1].items() >= {"socket": "red", "name": "frequent", "count": 7}.items()


@pytest.mark.threat("T-193")
@pytest.mark.control("T-193", without="agent/host/bounded_log.py::BoundedLog")
async def test_logging_of_refused_requests_is_rate_limited_per_service(sockets, monkeypatch):
    async def count_logged_refusals(service):
        with capture_logs() as lines:
            for _ in range(CALLS):
                response = (
                    await sockets.connect(service).send(build_request("db", "no colon")).response()
                )
                assert response[0] == 400
        return len(lines)

    assert await count_logged_refusals("red") == MAX_LINES
    assert await count_logged_refusals("blue") == MAX_LINES
    monkeypatch.setattr(BoundedLog, "_admit", lambda _self, _event: True)
    assert await count_logged_refusals("red") == CALLS


async def test_logging_of_dropped_connections_is_rate_limited(sockets):
    with capture_logs() as lines:
        for _ in range(CALLS):
            sockets.connect().send(build_request()).socket.close()
        await run_loop()
    assert count_events(lines) == {"local.connection_dropped": MAX_LINES}


@pytest.mark.needs_root
async def test_logging_of_bad_volume_plugin_calls_is_rate_limited(config, manager, caplog):
    async with run_agent(config):
        await poll_until(config.docker_plugin.exists)
        with capture_logs() as lines:
            for _ in range(CALLS):
                assert (await call(config.docker_plugin, "VolumeDriver.Mount", Name="none"))["Err"]
                reader, writer = await asyncio.open_unix_connection(config.docker_plugin)
                writer.write(b"no HTTP\r\n\r\n")
                await reader.read()
                writer.close()
    counts = count_events(lines)
    assert counts["plugin.refused"] == counts["plugin.connection_dropped"] == MAX_LINES
    assert max(counts.values()) == MAX_LINES > len(caplog.records)


async def test_logging_of_missing_spiffe_certificate_is_rate_limited(tmp_path):
    (tmp_path / "..data").symlink_to(".")
    feed = SvidFeed(tmp_path)
    with capture_logs() as lines:
        for _ in range(CALLS):
            await feed.look()
    assert count_events(lines)["svid.not_read"] == MAX_LINES
