"""Tests that simulated agents act as real nodes, and that waiting for a late agent times out."""

import asyncio
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.clusters.running import (
    RunningCluster,
    parse_node_id,
    running_cluster,
    wait_until,
)
from tests.search.scale.directories import PREFIX, remove_abandoned
from tests.search.scale.fleet import SimulatedFleet
from tests.search.scale.simulated_agent import VersionLog
from tests.search.scale.sources import SourceLoop, derive_loopback_address, source_address
from tests.search.scale.spread import SpreadFleet

SERVICE, SECRET = "everywhere", "credential"
UID = 20_001


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    if os.geteuid() != 0:
        pytest.skip("needs root: a fleet mounts a tmpfs")
    with running_cluster() as running:
        running.create_secret(SECRET, b"first")
        running.create_service(SERVICE, UID, SECRET, **{"global": True})
        yield running


@pytest.fixture(scope="module")
def fleet(cluster: RunningCluster) -> Iterator[SimulatedFleet]:
    with SimulatedFleet.of(cluster) as started:
        started.start(4)
        wait_until(lambda: len(started.list_holders(SECRET)) == 4, "every agent has the file")
        yield started


def test_agent_source_addresses_are_distinct_loopback_addresses() -> None:
    addresses = {derive_loopback_address(number) for number in range(150_000)}
    assert len(addresses) == 150_000
    assert all(socket.inet_aton(address)[0] == 127 for address in addresses)
    assert "127.0.0.1" not in addresses


def test_connection_uses_source_address_set_by_its_asyncio_task() -> None:
    async def seen() -> list[str]:
        peers: list[str] = []

        async def take(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            peers.append(writer.get_extra_info("peername")[0])
            writer.close()

        server = await asyncio.start_server(take, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]

        async def call(address: str) -> None:
            source_address.set(address)
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            await reader.read()
            writer.close()

        async with server:
            for address in (derive_loopback_address(0), "", derive_loopback_address(70_000)):
                await asyncio.create_task(call(address))
        return peers

    with asyncio.Runner(loop_factory=SourceLoop) as runner:
        assert runner.run(seen()) == [
            derive_loopback_address(0),
            "127.0.0.1",
            derive_loopback_address(70_000),
        ]


def test_simulated_agent_records_only_the_first_delivery_time_of_a_secret_version() -> None:
    witness = VersionLog()
    witness.record_write({"a": 1, "b": 1})
    first = witness.held["a"].written_s
    assert witness.held["a"].acked_s is None
    witness.record_ack()
    acked = witness.held["a"].acked_s
    witness.record_write({"a": 1})
    assert witness.held["a"].written_s == first
    assert witness.held["a"].acked_s == acked
    assert "b" not in witness.held
    witness.record_write({"a": 2})
    assert witness.held["a"].version == 2
    assert witness.held["a"].acked_s is None


def test_each_simulated_agent_is_a_separate_ready_node(
    cluster: RunningCluster, fleet: SimulatedFleet
) -> None:
    nodes = {node["name"]: node for node in cluster.ok("GET", "/v1/nodes")["nodes"]}
    assert {nodes[name]["state"] for name in fleet.names} == {"ready"}
    assert len({nodes[name]["id"] for name in fleet.names}) == len(fleet.names)


def test_rotation_reaches_every_simulated_agent_and_each_latency_is_measured(
    cluster: RunningCluster, fleet: SimulatedFleet
) -> None:
    started_s = time.monotonic()
    version = cluster.rotate(SECRET, b"second")
    taken_s = time.monotonic() - started_s
    latencies = fleet.wait_applied(SECRET, version, since_s=started_s)
    assert set(latencies) == set(fleet.running)
    assert all(
        0 < latency.written_s <= latency.acked_s <= taken_s for latency in latencies.values()
    )
    assert all(fleet.read(name, SERVICE) == {SECRET: b"second"} for name in fleet.names)


def test_delivery_timeout_error_says_which_simulated_agent_lacks_the_secret(
    fleet: SimulatedFleet,
):
    with pytest.raises(AssertionError, match=fleet.names[0]):
        fleet.wait_applied(SECRET, 10_000, since_s=time.monotonic(), timeout_s=0.1)


def test_stopped_agent_keeps_its_files_and_gets_newest_version_on_restart(
    cluster: RunningCluster, fleet: SimulatedFleet
) -> None:
    away, *others = fleet.names
    fleet.stop_agents([away])
    assert set(fleet.running) == set(others)
    before = fleet.read(away, SERVICE)
    assert SECRET in before
    version = cluster.ok("POST", f"/v1/secrets/{SECRET}/versions", b"while it was away")["version"]
    fleet.wait_applied(SECRET, version, since_s=time.monotonic())
    assert fleet.read(away, SERVICE) == before
    taken = fleet.start_agents([away])
    assert set(taken) == {away}
    fleet.wait_applied(SECRET, version, since_s=time.monotonic())
    assert fleet.read(away, SERVICE) == {SECRET: b"while it was away"}


def test_agents_reconnect_and_sync_after_their_connections_are_aborted(
    fleet: SimulatedFleet,
) -> None:
    agents = [fleet.agent(name) for name in fleet.running]
    before = [agent.connections_opened for agent in agents]
    fleet.abort_connections()
    assert all(
        a.connections_opened > b and a.is_synced for a, b in zip(agents, before, strict=True)
    )


def test_agents_simulated_in_two_processes_receive_a_rotated_secret_and_reconnect(
    cluster: RunningCluster,
) -> None:
    with SpreadFleet(cluster, processes=2, prefix="spread") as fleet:
        fleet.start(3)
        wait_until(lambda: len(fleet.list_holders(SECRET)) == 3, "every agent has the file")
        nodes = {node["name"]: node for node in cluster.ok("GET", "/v1/nodes")["nodes"]}
        assert {nodes[name]["state"] for name in fleet.list_holders(SECRET)} == {"ready"}
        started_s = time.monotonic()
        version = cluster.rotate(SECRET, b"by processes")
        assert set(fleet.wait_applied(SECRET, version, started_s)) == set(
            fleet.list_holders(SECRET)
        )
        fleet.abort_connections()
        with pytest.raises(AssertionError, match="spread-"):
            fleet.wait_applied(SECRET, 10_000, time.monotonic(), timeout_s=0.1)


def test_each_simulated_agent_has_certificate_with_distinct_node_id(fleet: SimulatedFleet) -> None:
    credentials = [fleet.credential(name) for name in fleet.names]
    assert len({parse_node_id(credential) for credential in credentials}) == len(fleet.names)


def test_cleanup_deletes_only_directories_left_by_dead_simulator_processes(tmp_path: Path) -> None:
    ended = subprocess.Popen(["true"])
    ended.wait()
    left = tmp_path / f"{PREFIX}{ended.pid}-abc"
    others = [
        tmp_path / f"{PREFIX}{os.getpid()}-abc",
        tmp_path / f"{PREFIX}x-abc",
        tmp_path / "sr-1",
    ]
    for directory in (left, *others):
        (directory / "m").mkdir(parents=True)
    remove_abandoned(tmp_path)
    assert not left.exists()
    assert all(directory.exists() for directory in others)
