"""Tests which crashed services a finished rollout reports, and who may see their names."""

import pytest

from strongroom.cluster.control.operations.rollouts import RolloutStatus
from strongroom.cluster.control.policy import Role
from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.protocol.notices import RESTART_FAILED, read_notice
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.services import with_notice
from tests.unit.control.lab import ADMIN, build_operator
from tests.unit.control.rules.owners import BLUE, RED, add_teams, let_owner_decide


async def list_doubts(lab, principal, *, owner_decides=False):
    """Roll back a secret of team blue, and simulate that a service of team red, which uses it, then
    fails to restart. Return the warnings that the operator `principal` sees on the finished
    rollout.
    """
    await add_teams(lab)
    await lab.create_secret("db", **BLUE)
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"new"))
    if owner_decides:
        await let_owner_decide(lab)
    node = await lab.join("n1")
    await lab.create_service("trial", "db", labels=RED)
    await lab.run_rounds(lab.duty())
    response = await lab.versions.rollback(lab.context(), "db", Rollback())
    await lab.report_mounted("trial", node, {"db": 1})
    (status,) = lab.view.task_statuses.values()
    await lab.write(with_notice(status.record, read_notice(RESTART_FAILED)))
    rollouts = RolloutStatus(lab.requests)
    progress = rollouts.inspect(principal, response.body["rollout"])
    rollouts.add_wait(principal, progress)
    assert progress.get("ended_as", progress["state"]) == "finished"
    return progress.get("doubts", [])


@pytest.mark.threat("T-207")
@pytest.mark.parametrize(
    ("principal", "name"), [(ADMIN, "trial"), (build_operator("bea", Role.DEPLOYER, **BLUE), "")]
)
async def test_crashed_service_is_named_only_to_those_who_see_it(lab, principal, name):
    expected = {"service": name, "node": "n1", "doubt": "restart_failed"}
    assert await list_doubts(lab, principal) == [expected]


@pytest.mark.threat("T-150")
async def test_owner_decides_flag_hides_rollout_warnings_about_crashes_in_other_teams(lab):
    assert await list_doubts(lab, ADMIN, owner_decides=True) == []
