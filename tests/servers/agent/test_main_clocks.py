"""Tests the renewal of a node's certificate when the manager's or the node's clock is wrong."""

import asyncio
import tempfile
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from strongroom.agent.config import AgentConfig, MountKind
from strongroom.agent.membership.identity import DataDirectory
from strongroom.agent.session.client import Closed, Connected, ManagerConnections
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.polling import poll_until


def build_clock_ahead(hours):
    return ManualClock(Clock().now() + timedelta(hours=hours))


def issue_identity(manager, hours):
    manager.issues_at = build_clock_ahead(hours)
    identity, manager.issues_at = manager.identity(), Clock()
    return identity


@pytest.fixture
def config(monkeypatch):
    monkeypatch.setattr("strongroom.agent.main.SPREAD_S", 0.0)
    with tempfile.TemporaryDirectory(dir="/dev/shm") as root:
        data, run, secrets = (Path(root, name) for name in ("data", "run", "secrets"))
        secrets.mkdir()
        yield AgentConfig(data, run, MountKind.GIVEN, secrets, unisolated=True)


@pytest.fixture
async def managers():
    async with (
        serve_peer(TlsPeer()) as first,
        serve_peer(TlsPeer(authority=first.authority)) as second,
    ):
        yield first, second


async def connect(identity, directory, clock, attempts=1):
    """Try `attempts` times to connect to a manager as the node with `identity`.

    Return the event that reports the outcome of the last attempt, and the `ManagerConnections`
    object that made the attempts.
    """
    async with asyncio.TaskGroup() as group:
        connections = ManagerConnections(
            identity, DataDirectory(directory), (), clock, Entropy(), group, print
        )
        for _ in range(attempts):
            connections.open()
            event = await connections.events.get()
        await connections.close_all()
    return event, connections


@pytest.mark.parametrize("hours", [2, -14 * 24])
async def test_node_renews_certificate_at_second_manager_if_first_has_wrong_clock(
    config, managers, hours
):
    config = replace(config, managers=tuple(manager.address for manager in managers))
    enrol_agent(config, managers[0])
    data = DataDirectory(config.data_dir)
    before = data.fetch_identity().chain
    async with run_agent(config):
        await poll_until(lambda: any(manager.acks for manager in managers))
        right, wrong = sorted(managers, key=lambda manager: len(manager.acks))
        wrong.issues_at = build_clock_ahead(hours)
        await wrong.broadcast(wire.RenewEarly((), node=True))
        await poll_until(lambda: data.fetch_identity().chain != before)
    assert wrong.renewals == 1
    assert right.renewals == 1
    assert wrong.joins == []
    assert right.joins == []


async def test_node_with_slow_clock_renews_its_certificate_early_when_a_manager_asks(
    config, managers
):
    manager, data = managers[0], DataDirectory(config.data_dir)
    data.prepare()
    data.save_identity(before := issue_identity(manager, -0.3))
    async with run_agent(config, build_clock_ahead(-0.2)):
        await poll_until(lambda: bool(manager.acks))
        await manager.broadcast(wire.RenewEarly((), node=True))
        await poll_until(lambda: data.fetch_identity().chain != before.chain)
    assert manager.renewals == 1


@pytest.mark.parametrize("hours", [2, -14 * 24])
async def test_node_with_expired_certificate_rejoins_at_second_manager_if_first_has_wrong_clock(
    managers, tmp_path, hours
):
    identity = replace(
        issue_identity(managers[0], -3),
        managers=tuple(manager.address for manager in managers),
        join_addresses=tuple(manager.join_address for manager in managers),
    )
    managers[0].issues_at = build_clock_ahead(hours)
    event, _ = await connect(identity, tmp_path, Clock())
    assert isinstance(event, Connected)
    assert [len(manager.joins) for manager in managers] == [1, 1]


async def test_node_rejects_certificate_from_manager_with_slow_clock_and_retries_with_backoff(
    managers, tmp_path, monkeypatch
):
    identity, pauses, sleep = issue_identity(managers[0], -3), [], asyncio.sleep
    managers[0].issues_at = build_clock_ahead(-14 * 24)
    monkeypatch.setattr(asyncio, "sleep", lambda seconds: pauses.append(seconds) or sleep(0))
    event, connections = await connect(identity, tmp_path, Clock(), attempts=5)
    assert event == Closed(None)
    assert connections.identity == identity
    assert list(filter(None, pauses)) == [1, 3, 6, 6]
    assert "this machine's time is" in connections.failure


@pytest.mark.parametrize("own_hours", [0, 48], ids=["session", "return"])
async def test_node_with_slow_clock_logs_the_validity_dates_of_the_manager_certificate(
    tmp_path, own_hours
):
    manager = TlsPeer()
    shown = manager.authority.issue(Kind.MANAGER, "m1", clock=build_clock_ahead(48))
    async with serve_peer(manager, shown):
        _, connections = await connect(issue_identity(manager, own_hours), tmp_path, Clock())
    assert f"valid from {shown.certificate.not_valid_before_utc:%FT%TZ}" in connections.failure
    assert connections.failure.endswith("check the clocks of both machines")


async def test_node_logs_validity_dates_when_a_manager_rejects_its_certificate_as_not_yet_valid(
    managers, tmp_path
):
    identity = issue_identity(managers[0], 48)
    with capture_logs() as logged:
        await connect(identity, tmp_path, build_clock_ahead(48), attempts=10)
    (line,) = logged
    assert f"valid from {identity.validity[0]:%FT%TZ}" in line["reason"]


class ManagerWeeksAhead(TlsPeer):
    """A fake manager that refuses every certificate renewal as "too old".

    A real manager does that if its clock is weeks ahead.
    """

    async def handle_http(self, reader, writer):
        await reader.readuntil(b"}")
        writer.write(b'HTTP/1.1 403 No\r\n\r\n{"code": "permission_denied", "message": "too old"}')
        writer.close()


async def test_node_tries_next_manager_if_one_refuses_to_renew_its_expired_certificate(
    managers, tmp_path
):
    right = managers[0]
    async with serve_peer(ManagerWeeksAhead(authority=right.authority)) as wrong:
        identity = replace(
            issue_identity(right, -3),
            managers=(wrong.address, right.address),
            join_addresses=(wrong.join_address, right.join_address),
        )
        event, _ = await connect(identity, tmp_path, Clock())
    assert isinstance(event, Connected)
