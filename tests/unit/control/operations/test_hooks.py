"""A hook's test updates what `status` says about the account's other passwords."""

import pytest

from strongroom.cluster.control.operations.hooks import HookChecks
from strongroom.cluster.hook.contract import HookAction, HookResult
from tests.unit.control.duties.rotation_steps import rotate

OTHER = "number 1 of 2"


async def run_test(rotating, others):
    lab = rotating.control
    rotating.party.result = HookResult(other_passwords=others)
    await HookChecks(lab.requests, lab.entropy, rotating.party).test(lab.context(), "party")


@pytest.fixture
async def reported(rotating):
    rotating.party.result = HookResult(other_passwords=(OTHER,))
    await rotate(rotating)


@pytest.mark.usefixtures("reported")
async def test_finding_ends_when_a_test_sees_no_other_password(rotating):
    assert "strongroom hook test party" in rotating.findings()[0]
    await run_test(rotating, ())
    assert rotating.findings() == []
    await run_test(rotating, (OTHER,))
    assert OTHER in rotating.findings()[0]


@pytest.mark.usefixtures("reported")
@pytest.mark.parametrize("reason", ["fails", "cannot tell"])
async def test_finding_stays_if_the_test_has_not_seen_the_passwords(rotating, reason):
    if reason == "fails":
        rotating.party.refuses.add(HookAction.TEST)
    await run_test(rotating, () if reason == "fails" else None)
    assert rotating.secret.other_passwords == (OTHER,)


@pytest.mark.usefixtures("reported")
async def test_positions_from_a_test_are_not_called_outdated(rotating):
    rotating.control.clock.advance(60)
    await rotating.start(overlap_s=3600.0)
    await rotating.carry_out()
    await run_test(rotating, ("number 3 of 3",))
    assert rotating.inspect_rotation()["other_passwords"] == ["number 3 of 3"]


async def test_password_of_a_running_rotation_is_not_reported_as_another(rotating):
    await rotating.start()
    await rotating.carry_out(moves=2)
    await run_test(rotating, (OTHER,))
    assert rotating.secret.other_passwords == ()


async def test_result_is_dropped_if_a_rotation_has_overtaken_the_test(rotating, monkeypatch):
    async def rotate_meanwhile(*_arguments):
        await rotate(rotating)
        return HookResult(other_passwords=(OTHER,))

    monkeypatch.setattr(rotating.party, "test", rotate_meanwhile)
    await run_test(rotating, ())
    assert rotating.secret.other_passwords == ()
