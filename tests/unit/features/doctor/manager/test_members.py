"""Checks of expiry dates and of the managers' clocks."""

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
async def founded(
    tmp_path: Path, clock: ManualClock, seed: int
) -> AsyncIterator[InitialisedCluster]:
    async with initialise_cluster(tmp_path, clock, seed) as founded:
        yield founded


async def found(founded: InitialisedCluster, asking: str = "another") -> dict[str, Check]:
    checks = await MemberChecks(founded.store.view, TRUST_DOMAIN, founded.clock, asking).run()
    return {check.name: check for check in checks}


@pytest.mark.parametrize(
    ("told_after_s", "strength", "says"),
    [
        (0.0, Strength.SECURE, "agrees"),
        (-1.9, Strength.SECURE, "agrees"),
        (30.0, Strength.WEAK, "ahead of"),
        (-30.0, Strength.WEAK, "behind"),
        (90.0, Strength.INSECURE, "ahead of"),
        (-90.0, Strength.INSECURE, "behind"),
    ],
)
def test_clocks_are_compared_by_the_date_header(
    clock: ManualClock, told_after_s: float, strength: Strength, says: str
) -> None:
    asked_s = clock.now_s()
    told = format_datetime(clock.now() + timedelta(seconds=told_after_s), usegmt=True)
    check = clock_check("m2", {"date": told}, asked_s, asked_s + 0.1)
    assert check.strength is strength
    assert says in check.detail


@pytest.mark.parametrize("headers", [{}, {"date": "yesterday"}])
def test_an_answer_without_a_time_proves_nothing(headers: dict[str, str]) -> None:
    assert clock_check("m2", headers, 0.0, 1.0).strength is Strength.WEAK


@pytest.mark.parametrize(
    ("left_s", "strength"),
    [(8 * DAY_S, Strength.SECURE), (6 * DAY_S, Strength.WEAK), (0.0, Strength.INSECURE)],
)
def test_certificates_are_judged_by_the_time_left(
    clock: ManualClock, left_s: float, strength: Strength
) -> None:
    ends = clock.now() + timedelta(seconds=left_s)
    check = expiry_check("m2", ends, clock.now_s(), 7 * DAY_S)
    assert check.strength is strength


async def test_end_of_the_root_names_its_replacement(founded: InitialisedCluster) -> None:
    founded.clock.advance(ROOT_LIFE - timedelta(days=30))
    assert "`strongroom ca rotate root`" in (await found(founded))["root authority"].detail


async def test_authorities_and_operators_are_looked_at(founded: InitialisedCluster) -> None:
    checks = await found(founded)
    for role in ("root", "control", "workload"):
        assert checks[f"{role} authority"].strength is Strength.SECURE
    assert "operators" not in checks
    founded.clock.advance(31 * DAY_S)
    assert "operator renew" in (await found(founded))["operators"].detail


async def test_expired_nodes_are_named(founded: InitialisedCluster) -> None:
    ends = founded.clock.now_s() + 60.0
    record = msgspec.structs.replace(build_node_record("n1"), not_after=ends)
    await founded.store.commit(Write((Create(record),)))
    assert "nodes" not in await found(founded)
    founded.clock.advance(61.0)
    check = (await found(founded))["nodes"]
    assert check.strength is Strength.WEAK
    assert record.name in check.detail


async def test_a_manager_that_does_not_answer_is_insecure(founded: InitialisedCluster) -> None:
    """The founded manager has no listeners in this process."""
    check = (await found(founded))[f"manager {founded.config.name}"]
    assert check.strength is Strength.INSECURE
    assert "does not answer" in check.detail
    assert "strongroom unlock" in check.detail


@pytest.mark.parametrize(
    ("is_own", "advice"),
    [(True, "check the firewall"), (False, "`sudo strongroom setup --advertise NEW`")],
)
async def test_a_manager_that_does_not_reach_itself_is_not_called_locked(
    founded: InitialisedCluster, monkeypatch: pytest.MonkeyPatch, is_own: bool, advice: str
) -> None:
    def bind(_socket: socket.socket, _address: object) -> None:
        raise OSError(errno.EADDRNOTAVAIL, "the machine has lost this address")

    (own,) = founded.store.view.managers.values()
    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{deaf.getsockname()[1]}"
        moved = msgspec.structs.replace(own.record, join_address=address)
        await founded.store.commit(Write((Replace(own, moved),)))
        if not is_own:
            monkeypatch.setattr(socket.socket, "bind", bind)
        check = (await found(founded, own.record.id))["manager m1"]
    assert check.strength is Strength.INSECURE
    assert advice in check.detail
    assert "locked" not in check.detail
