"""Tests the `doctor` checks of certificate expiry and of managers' clocks and reachability."""

import errno
import socket
from collections.abc import AsyncIterator
from datetime import timedelta
from email.utils import format_datetime
from pathlib import Path

import msgspec
import pytest

from strongroom.cluster.features.doctor.manager.members import (
    DAY_S,
    MemberChecks,
    clock_check,
    expiry_check,
)
from strongroom.cluster.host.checks import Check, Strength
from strongroom.cluster.pki.ca import ROOT_LIFE
from strongroom.cluster.store.steps import Create, Replace, Write
from tests.harness.components.stores import build_node_record
from tests.harness.fakes.clock import ManualClock
from tests.servers.manager.initialised_cluster import (
    TRUST_DOMAIN,
    InitialisedCluster,
    initialise_cluster,
)


@pytest.fixture
async def cluster(
    tmp_path: Path, clock: ManualClock, seed: int
) -> AsyncIterator[InitialisedCluster]:
    async with initialise_cluster(tmp_path, clock, seed) as cluster:
        yield cluster


async def run_checks(cluster: InitialisedCluster, own_id: str = "another") -> dict[str, Check]:
    checks = await MemberChecks(cluster.store.view, TRUST_DOMAIN, cluster.clock, own_id).run()
    return {check.name: check for check in checks}


@pytest.mark.parametrize(
    ("offset_s", "strength", "text"),
    [
        (0.0, Strength.SECURE, "agrees"),
        (-1.9, Strength.SECURE, "agrees"),
        (30.0, Strength.WEAK, "ahead of"),
        (-30.0, Strength.WEAK, "behind"),
        (90.0, Strength.INSECURE, "ahead of"),
        (-90.0, Strength.INSECURE, "behind"),
    ],
)
def test_clock_check_grades_the_offset_of_a_managers_date_header(
    clock: ManualClock, offset_s: float, strength: Strength, text: str
) -> None:
    sent_s = clock.now_s()
    date = format_datetime(clock.now() + timedelta(seconds=offset_s), usegmt=True)
    check = clock_check("m2", {"date": date}, sent_s, sent_s + 0.1)
    assert check.strength is strength
    assert text in check.detail


@pytest.mark.parametrize("headers", [{}, {"date": "yesterday"}])
def test_doctor_rates_a_manager_clock_as_weak_if_the_response_has_no_valid_date_header(
    headers: dict[str, str],
):
    assert clock_check("m2", headers, 0.0, 1.0).strength is Strength.WEAK


@pytest.mark.parametrize(
    ("left_s", "strength"),
    [(8 * DAY_S, Strength.SECURE), (6 * DAY_S, Strength.WEAK), (0.0, Strength.INSECURE)],
)
def test_expiry_check_grades_a_certificate_by_its_remaining_lifetime(
    clock: ManualClock, left_s: float, strength: Strength
) -> None:
    ends = clock.now() + timedelta(seconds=left_s)
    check = expiry_check("m2", ends, clock.now_s(), 7 * DAY_S)
    assert check.strength is strength


async def test_doctor_advises_rotating_the_root_ca_before_it_expires(
    cluster: InitialisedCluster,
) -> None:
    cluster.clock.advance(ROOT_LIFE - timedelta(days=30))
    assert "`strongroom ca rotate root`" in (await run_checks(cluster))["root authority"].detail


async def test_doctor_reports_operator_certificates_that_have_expired(
    cluster: InitialisedCluster,
) -> None:
    checks = await run_checks(cluster)
    for role in ("root", "control", "workload"):
        assert checks[f"{role} authority"].strength is Strength.SECURE
    assert "operators" not in checks
    cluster.clock.advance(31 * DAY_S)
    assert "operator renew" in (await run_checks(cluster))["operators"].detail


async def test_doctor_names_nodes_with_expired_certificates(cluster: InitialisedCluster) -> None:
    ends = cluster.clock.now_s() + 60.0
    record = msgspec.structs.replace(build_node_record("n1"), not_after=ends)
    await cluster.store.commit(Write((Create(record),)))
    assert "nodes" not in await run_checks(cluster)
    cluster.clock.advance(61.0)
    check = (await run_checks(cluster))["nodes"]
    assert check.strength is Strength.WEAK
    assert record.name in check.detail


async def test_doctor_reports_an_unreachable_manager_as_insecure(
    cluster: InitialisedCluster,
) -> None:
    """The manager in this test listens on no port, so `doctor` cannot reach it. A locked manager
    could be the cause, so the report must suggest `strongroom unlock`.
    """
    check = (await run_checks(cluster))[f"manager {cluster.config.name}"]
    assert check.strength is Strength.INSECURE
    assert "does not answer" in check.detail
    assert "strongroom unlock" in check.detail


@pytest.mark.parametrize(
    ("is_own", "advice"),
    [(True, "check the firewall"), (False, "`sudo strongroom setup --advertise NEW`")],
)
async def test_doctor_gives_network_advice_if_a_manager_cannot_reach_its_own_address(
    cluster: InitialisedCluster, monkeypatch: pytest.MonkeyPatch, is_own: bool, advice: str
) -> None:
    def bind(_socket: socket.socket, _address: object) -> None:
        raise OSError(errno.EADDRNOTAVAIL, "the machine has lost this address")

    (own,) = cluster.store.view.managers.values()
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{not_listening.getsockname()[1]}"
        moved = msgspec.structs.replace(own.record, join_address=address)
        await cluster.store.commit(Write((Replace(own, moved),)))
        if not is_own:
            monkeypatch.setattr(socket.socket, "bind", bind)
        check = (await run_checks(cluster, own.record.id))["manager m1"]
    assert check.strength is Strength.INSECURE
    assert advice in check.detail
    assert "locked" not in check.detail
