"""Tests the routes that list and release the reserved names of removed services."""

import pytest

from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from tests.unit.api.lab import ApiLab


@pytest.fixture
async def team_lab(lab: ApiLab) -> ApiLab:
    """Return a test API in which the team `blue` has had two services, `api` and `pay`, both now
    removed. The operator `rose` has the deployer role in another team, `red`.
    """
    red = OperatorRecord(
        id="rose", role=OperatorRole.DEPLOYER, labels={"team": "red"}, created_at=0.0,
        serials=("1",), not_after=9e9,
    )  # fmt: skip
    await lab.control.write(red)
    for name in ("api", "pay"):
        await lab.request("POST", "/v1/services", {"name": name, "labels": {"team": "blue"}})
        assert (await lab.request("DELETE", f"/v1/services/{name}")).status == 200
    return lab


async def test_names_of_removed_services_can_be_listed_and_freed_for_reuse(
    team_lab: ApiLab,
):
    page = (await team_lab.request("GET", "/v1/service-names?limit=1")).body
    assert [entry["name"] for entry in page["names"]] == ["api"]
    assert page["next"] == "api"
    assert page["names"][0]["labels"] == {"team": "blue"}
    page = (await team_lab.request("GET", "/v1/service-names?limit=1&after=api")).body
    assert [entry["name"] for entry in page["names"]] == ["pay"]
    assert page["next"] is None
    assert (await team_lab.request("DELETE", "/v1/service-names/pay")).status == 200
    left = (await team_lab.request("GET", "/v1/service-names")).body
    assert [entry["name"] for entry in left["names"]] == ["api"]


@pytest.mark.threat("T-65")
async def test_names_of_removed_services_are_hidden_from_other_teams(team_lab: ApiLab) -> None:
    assert (await team_lab.request("GET", "/v1/service-names", as_="rose")).body == {"names": []}
    refused = [
        await team_lab.request("DELETE", f"/v1/service-names/{name}", as_="rose")
        for name in ("pay", "never")
    ]
    assert refused[0].status == 403
    assert refused[0].body == refused[1].body


async def test_removing_a_service_with_keep_name_false_frees_the_name_for_reuse(team_lab: ApiLab):
    await team_lab.request("POST", "/v1/services", {"name": "preview-7"})
    await team_lab.request("DELETE", "/v1/services/preview-7?keep_name=false")
    left = (await team_lab.request("GET", "/v1/service-names")).body
    assert [entry["name"] for entry in left["names"]] == ["api", "pay"]
