"""A routine rotation on MariaDB waits while a program uses the password that would come third."""

import pytest

from strongroom.cluster.store.records.services import HeldVersion
from tests.unit.control.duties.rotation_steps import HOUR_S, pin, rotate_with_overlap, unpin
from tests.unit.control.rotation_lab import EVERY_S
from tests.unit.control.rules.agent_reports import report, rotate
from tests.unit.control.rules.owners import expose


@pytest.fixture
async def held(rotating):
    """Version 2 is primary, and a program still has version 1."""
    rotating.party.kind = "mariadb"
    await rotate(rotating, "", held=(HeldVersion(rotating.secret.id, 1, "sh (process 7)"),))


async def run_duty(rotating):
    duty = rotating.duty()
    for _ in range(6):
        await duty.round()
        rotating.control.clock.advance(10)


@pytest.mark.usefixtures("held")
async def test_request_stays_queued_until_the_holder_has_gone(rotating):
    for _ in range(2):
        started = await rotating.request(generator="password")
        assert started["step"] == "queued"
        assert "service web on node n1" in started["reason"]
        await run_duty(rotating)
    assert len(rotating.party.accepted) == 2
    assert rotating.inspect_rotation()["queued"]["reason"] == started["reason"]
    assert any(started["reason"] in finding for finding in rotating.findings())
    await report(rotating, "")
    await rotating.carry_out()
    assert (rotating.secret.primary.number, rotating.secret.queued) == (3, None)


@pytest.mark.usefixtures("held")
async def test_schedule_waits_until_the_holder_has_gone(rotating):
    rotating.control.clock.advance(EVERY_S + 1)
    await run_duty(rotating)
    assert len(rotating.party.accepted) == 2
    assert any("third password" in finding for finding in rotating.findings())
    await report(rotating, "")
    await rotating.carry_out(step_s=10)
    assert rotating.secret.primary.number == 3


@pytest.mark.threat("T-198")
@pytest.mark.usefixtures("held")
@pytest.mark.parametrize("reason", ["urgent", "exposed"])
async def test_holder_does_not_delay_the_replacement_of_a_leaked_password(rotating, reason):
    await rotating.request(generator="password")
    if reason == "exposed":
        await expose(rotating.control)
    else:
        await rotating.start(generator="password", overlap_s=0.0)
    await run_duty(rotating)
    assert rotating.secret.primary.number == 3


async def test_request_waits_until_the_pin_of_an_older_version_is_removed(rotating):
    rotating.party.kind = "mariadb"
    await pin(rotating)
    await rotating.control.run_rounds(rotating.control.duty())
    await rotating.start()
    await rotating.carry_out()
    assert "remove the pin" in (await rotating.request(generator="password"))["reason"]
    await unpin(rotating)
    await rotating.carry_out()
    assert rotating.secret.primary.number == 3


async def test_schedule_waits_for_the_end_of_an_overlap(rotating):
    rotating.party.kind = "mariadb"
    rotating.control.clock.advance(EVERY_S * 0.9)
    await rotate_with_overlap(rotating, EVERY_S * 0.2)
    rotating.control.clock.advance(EVERY_S * 0.1 + HOUR_S)
    await rotating.carry_out(step_s=10)
    assert rotating.secret.primary.number == 2
    rotating.control.clock.advance(EVERY_S * 0.1)
    await rotating.carry_out(step_s=10)
    assert rotating.secret.primary.number == 3
