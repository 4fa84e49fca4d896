"""Tests the agent's metrics and their listener, and that no metric names a secret or service."""

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families
from structlog.testing import capture_logs

from strongroom.agent.config import AgentConfig, Overrides, load, loopback
from strongroom.agent.counters import APPLY_S, AgentState, Counters
from strongroom.agent.features.metrics import listener as metrics_listener
from strongroom.agent.features.metrics.exposition import CONTENT_TYPE, render
from strongroom.agent.features.metrics.listener import MetricsListener
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.errors import InvalidRequest, Unavailable
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import reachable_directory, unmount_afterwards
from tests.harness.network.ports import find_free_ports
from tests.harness.polling import poll_until

RED, CANARY = "id-red", "canary-7f3a"
EMPTY_STATE = AgentState(
    in_session=False, since_applied_s=None, services=0, files=0, files_lapsed=0,
    lease_left_s=None, certificate_left_s=-1.5, certificate_faults=0,
)  # fmt: skip
GET = b"GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n"


def parse_samples(text: bytes) -> dict[str, float]:
    """Parse the Prometheus text format into a dict from metric name to value. For a histogram
    bucket, the key is the metric name followed by the bucket's upper bound.
    """
    return {
        sample.name + sample.labels.get("le", ""): sample.value
        for family in text_string_to_metric_families(text.decode())
        for sample in family.samples
    }


async def send_request(port: int, sent: bytes = GET) -> tuple[int, bytes]:
    """Send a raw HTTP request and return (status, body). The status is 0 if no response came."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(sent)
        async with asyncio.timeout(30):
            head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    except ConnectionError:
        return 0, b""
    finally:
        writer.close()
    return int(head[9:12] or 0), body


# --- text ----------------------------------------------------------------------------------------


def test_metrics_show_counters_and_agent_state() -> None:
    counted = Counters(connected=3, lost=2, lapsed=1)
    for took_s in (0.0005, 0.02, 99.0, -1.0):
        counted.applied(took_s, 40.0)
    samples = parse_samples(
        render(counted, replace(EMPTY_STATE, in_session=True, files=7, lease_left_s=-4.0))
    )
    assert samples["strongroom_agent_links_total"] == 3
    assert samples["strongroom_agent_sessions_lost_total"] == 2
    assert samples["strongroom_agent_leases_lapsed_total"] == 1
    assert samples["strongroom_agent_in_session"] == 1
    assert samples["strongroom_agent_files"] == 7
    assert samples["strongroom_agent_lease_seconds_left"] == -4.0
    assert samples["strongroom_agent_certificate_seconds_left"] == -1.5
    # A negative duration (the clock went back) counts as 0. The longest is only in +Inf.
    assert samples["strongroom_agent_apply_seconds_bucket0.001"] == 2
    assert samples["strongroom_agent_apply_seconds_bucket0.025"] == 3
    assert samples[f"strongroom_agent_apply_seconds_bucket{APPLY_S[-1]}"] == 3
    assert samples["strongroom_agent_apply_seconds_bucket+Inf"] == 4
    assert samples["strongroom_agent_apply_seconds_count"] == 4
    assert "process_resident_memory_bytes" in samples


def test_lease_and_last_update_metrics_are_omitted_until_they_have_a_value() -> None:
    samples = parse_samples(render(Counters(), EMPTY_STATE))
    assert "strongroom_agent_lease_seconds_left" not in samples
    assert "strongroom_agent_since_applied_seconds" not in samples


def test_agent_without_metrics_does_not_import_prometheus_client() -> None:
    loaded = "print('prometheus_client' in sys.modules)"
    start = "from strongroom.agent.cli.features import load_features; load_features()"
    for module, expected in (("main", "False"), ("features.metrics.exposition", "True")):
        program = f"import sys, strongroom.agent.{module}; {start}; {loaded}"
        ran = subprocess.run(
            [sys.executable, "-c", program], capture_output=True, text=True, check=True
        )
        assert ran.stdout.strip() == expected


# --- the setting ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "text",
    ["0.0.0.0:9", "10.0.0.1:9", "[::]:9", "127.0.0.1", "127.0.0.1:0", "127.0.0.1:99999", "",
     "127.0.0.1:9/metrics", "127.0.0.1:9?x", "example.org:9", "user@127.0.0.1:9"],
)  # fmt: skip
def test_metrics_listen_setting_accepts_only_a_loopback_address_with_a_port(text: str) -> None:
    with pytest.raises(InvalidRequest, match="metrics_listen"):
        AgentConfig(metrics_listen=text)


def test_metrics_listen_flag_overrides_config_file(tmp_path: Path) -> None:
    file = tmp_path / "agent.toml"
    file.write_text('metrics_listen = "127.0.0.1:7447"\n')
    assert load(Overrides(), file).metrics_listen == "127.0.0.1:7447"
    assert load(Overrides(metrics_listen="[::1]:7448"), file).metrics_listen == "[::1]:7448"
    assert load(Overrides()).metrics_listen is None


# --- the listener --------------------------------------------------------------------------------


@asynccontextmanager
async def serve_metrics(content: bytes = b"told\n") -> AsyncIterator[int]:
    (port,) = find_free_ports(1)
    listener = MetricsListener(loopback(f"127.0.0.1:{port}"), CONTENT_TYPE, lambda: content)
    await listener.start()
    try:
        yield port
    finally:
        await listener.close()


async def test_listener_serves_only_get_and_head_of_metrics_path() -> None:
    async with serve_metrics() as port:
        assert await send_request(port) == (200, b"told\n")
        assert await send_request(port, GET.replace(b"/metrics", b"/status")) == (404, b"")
        assert await send_request(port, GET.replace(b"GET", b"POST")) == (404, b"")
        assert await send_request(port, GET.replace(b"GET", b"HEAD")) == (200, b"")
        for odd in (b"\x16\x03\x01 no http\r\n\r\n", b"GET /metrics\r\n\r\n"):
            assert (await send_request(port, odd))[0] in {0, 400}
        head = GET.replace(b"\r\n\r\n", b"\r\nx: " + b"y" * 4 * metrics_listener.HEAD_LIMIT)
        assert (await send_request(port, head + b"\r\n\r\n"))[0] in {0, 400}
        assert await send_request(port) == (200, b"told\n")


async def test_metrics_listener_closes_silent_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metrics_listener, "REQUEST_TIMEOUT_S", 0.5)
    async with serve_metrics() as port:
        silent = [
            await asyncio.open_connection("127.0.0.1", port)
            for _ in range(metrics_listener.MAX_CONNECTIONS + 1)
        ]
        async with asyncio.timeout(30):
            assert [await reader.read() for reader, _ in silent] == [b""] * len(silent)
        for _, writer in silent:
            writer.close()
        assert await send_request(port) == (200, b"told\n")


async def test_scrape_succeeds_when_idle_clients_hold_all_connections(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Idle clients must not lock Prometheus out. At its connection limit, the metrics server closes
    the oldest connections to make room, and logs one line that says how many it closed.
    """
    monkeypatch.setattr(metrics_listener, "REQUEST_TIMEOUT_S", 60.0)
    over = 4
    with capture_logs() as logged:
        async with serve_metrics() as port:
            silent = [
                await asyncio.open_connection("127.0.0.1", port)
                for _ in range(metrics_listener.MAX_CONNECTIONS + over - 1)
            ]
            assert await send_request(port) == (200, b"told\n")
            async with asyncio.timeout(30):
                for reader, _ in silent[:over]:
                    assert await reader.read() == b""
            assert not any(reader.at_eof() for reader, _ in silent[over:])
        for _, writer in silent:
            writer.close()
    drops = [line for line in logged if line["event"] == "metrics.connections_dropped"]
    assert [line["count"] for line in drops] == [over]


async def test_error_includes_the_port_number_if_the_metrics_port_is_in_use() -> None:
    async with serve_metrics() as port:
        other = MetricsListener(loopback(f"127.0.0.1:{port}"), CONTENT_TYPE, lambda: b"")
        with pytest.raises(Unavailable, match=str(port)):
            await other.start()


# --- the whole agent -----------------------------------------------------------------------------


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    (port,) = find_free_ports(1)
    with reachable_directory() as run_dir, unmount_afterwards(run_dir):
        yield AgentConfig(
            data_dir=tmp_path / "data", run_dir=run_dir, metrics_listen=f"127.0.0.1:{port}"
        )


async def scrape_metrics(config: AgentConfig) -> dict[str, float]:
    """Wait until the agent's metrics endpoint accepts connections, and return its metric values by
    name.
    """
    assert config.metrics_listen is not None
    port = int(config.metrics_listen.rpartition(":")[2])
    async with asyncio.timeout(30):
        while True:
            try:
                status, body = await send_request(port)
            except OSError:
                await asyncio.sleep(0.02)
                continue
            assert status == 200
            assert CANARY.encode() not in body
            return parse_samples(body)


async def wait_for_metric(config: AgentConfig, name: str, least: float) -> dict[str, float]:
    """Scrape until the metric `name` is at least `least`, and return all samples."""
    async with asyncio.timeout(30):
        while True:
            samples = await scrape_metrics(config)
            if samples.get(f"strongroom_agent_{name}", -1.0) >= least:
                return samples
            await asyncio.sleep(0.02)


@pytest.mark.needs_root
@pytest.mark.threat("T-45")
async def test_metrics_of_running_agent_track_files_leases_and_sessions(config: AgentConfig):
    """The test delivers two secret files to an agent, lets the lease of one file expire, and then
    cuts the connection to the manager. After each step, the agent's metrics must show the change.
    """
    files = (CANARY, 1), ("b", 1)
    assigned = build_service_assignment(CANARY, *files, uid=61_001, leases={CANARY: 30.0})
    clock = ManualClock(Clock().now())
    async with serve_peer(TlsPeer(assigned)) as manager:
        enrol_agent(config, manager)
        async with run_agent(config, clock):
            samples = await wait_for_metric(config, "files", 2)
            assert samples["strongroom_agent_services"] == 1
            assert samples["strongroom_agent_apply_seconds_count"] >= 1
            assert samples["strongroom_agent_since_applied_seconds"] == 0
            assert samples["strongroom_agent_certificate_seconds_left"] > 0
            assert samples["strongroom_agent_files_lapsed"] == 0
            await wait_for_metric(config, "in_session", 1)
            await poll_until((config.run_dir / "lease.json").exists)
            manager.grants_leases = False
            clock.advance(31.0)
            samples = await wait_for_metric(config, "files_lapsed", 1)
            assert samples["strongroom_agent_files"] == 1
            assert samples["strongroom_agent_leases_lapsed_total"] == 1
            assert samples["strongroom_agent_since_applied_seconds"] >= 31.0
            lost = samples["strongroom_agent_sessions_lost_total"]
            links = samples["strongroom_agent_links_total"]
            await manager.cut()
            samples = await wait_for_metric(config, "links_total", links + 1)
            assert samples["strongroom_agent_sessions_lost_total"] > lost
