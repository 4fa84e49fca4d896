"""A long poll ends with an error if its caller loses permission while waiting."""

import asyncio

import pytest

from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.protocol.api.teams import TeamDraft, TeamUpdate
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from tests.unit.api.lab import ApiLab


@pytest.mark.parametrize("awaited", ["rollout", "rotation"])
@pytest.mark.parametrize(("ended", "status"), [("grant", 403), ("operator", 401)])
async def test_long_poll_fails_when_the_calling_operator_or_their_access_grant_is_removed(
    lab: ApiLab, awaited, ended, status
) -> None:
    control, red = lab.control, {"team": "red"}
    teams = Teams(control.requests)
    ann = OperatorRecord(id="ann", role=OperatorRole.MEMBER, created_at=0.0, serials=("1",))
    await control.write(ann)
    change = TeamDraft(name="red", members={"ann": "view"}, grants={"team=red": "view"})
    await teams.create(control.context(), change)
    await control.create_secret("db", **red)
    await lab.request("POST", "/v1/secrets/db/rotation", {"generator": "hex"})
    created = await lab.request("POST", "/v1/services", {"name": "web", "labels": red})
    paths = {"rollout": f"rollouts/{created.body['rollout']}", "rotation": "secrets/db/rotation"}
    waiting = asyncio.create_task(lab.request("GET", f"/v1/{paths[awaited]}?wait=10", as_="ann"))
    await asyncio.sleep(0.05)
    assert not waiting.done()
    if ended == "grant":
        await teams.update(control.context(), "red", TeamUpdate(grants={"team=red": "none"}))
    else:
        await control.operators.remove(control.context(), "ann")
    assert (await waiting).status == status
