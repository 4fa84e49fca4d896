"""A preview of a change reveals nothing about objects that the operator may not see."""

import pytest

from strongroom.cluster.control import policy
from strongroom.cluster.store.records.members import Level, OperatorRecord, OperatorRole
from tests.unit.api.lab import ApiLab

RED = {"team": "red"}
PROBES = {
    "node": ("nodes/n1", {"availability": "drain"}),
    "secret": ("secrets/db", {}),
    "terms": ("secrets/db", {"terms": {"keep": 1}}),
    "schedule": ("secrets/db", {"ends_schedule": True}),
    "service": ("services/pay", {"spec": {"labels": RED}}),
    "reference": (
        "services/own",
        {"is_new": True, "spec": {"name": "own", "labels": RED, "references": [{"source": "db"}]}},
    ),
}


@pytest.mark.control("T-101", without="cluster/control/policy.py::level_on")
async def test_change_preview_does_not_reveal_whether_other_teams_objects_exist(
    stores, monkeypatch
):
    lab = ApiLab(stores, await stores.open("m1"))
    await lab.initialise()
    await lab.control.write(
        OperatorRecord(
            id="ann", role=OperatorRole.MEMBER, created_at=0.0, serials=("1",), not_after=9e9
        )
    )
    team = {"name": "red", "members": {"ann": "control"}, "grants": {"team=red": "control"}}
    assert (await lab.request("POST", "/v1/teams", team)).status == 201

    async def preview(operator):
        responses = {}
        for probe, (path, body) in PROBES.items():
            response = await lab.request("POST", f"/v1/{path}/preview", body, as_=operator)
            responses[probe] = response.status, response.body
        return responses

    async def accepted(operator):
        return {probe for probe, (status, _) in (await preview(operator)).items() if status == 200}

    while_absent = await preview("ann")
    await lab.join_node("n1")
    await lab.control.create_secret("db", team="blue")
    await lab.control.create_service("pay", "db", labels={"team": "blue"})
    await lab.control.run_rounds(lab.control.duty())
    assert await accepted("ada") == set(PROBES)
    assert await accepted("ann") == set()
    assert await preview("ann") == while_absent

    monkeypatch.setattr(policy, "level_on", lambda *_: Level.CONTROL)
    assert await accepted("ann") == set(PROBES) - {"node"}, "nodes need a role, not a label"
