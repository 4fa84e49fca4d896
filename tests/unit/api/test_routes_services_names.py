"""The routes on names of removed services."""

import pytest

from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from tests.unit.api.lab import ApiLab


@pytest.fixture
async def shared(lab: ApiLab) -> ApiLab:
    """Two removed services of team blue, and a deployer of team red."""
    red = OperatorRecord(
        id="rose", role=OperatorRole.DEPLOYER, labels={"team": "red"}, created_at=0.0,
        serials=("1",), not_after=9e9,
    )  # fmt: skip
    await lab.control.write(red)
    for name in ("api", "pay"):
        await lab.ask("POST", "/v1/services", {"name": name, "labels": {"team": "blue"}})
        assert (await lab.ask("DELETE", f"/v1/services/{name}")).status == 200
    return lab


async def test_kept_names_are_listed_in_pages_and_given_up(shared: ApiLab) -> None:
    page = (await shared.ask("GET", "/v1/service-names?limit=1")).body
    assert [one["name"] for one in page["names"]] == ["api"]
    assert page["next"] == "api"
    assert page["names"][0]["labels"] == {"team": "blue"}
    page = (await shared.ask("GET", "/v1/service-names?limit=1&after=api")).body
    assert [one["name"] for one in page["names"]] == ["pay"]
    assert page["next"] is None
    assert (await shared.ask("DELETE", "/v1/service-names/pay")).status == 200
    left = (await shared.ask("GET", "/v1/service-names")).body
    assert [one["name"] for one in left["names"]] == ["api"]


@pytest.mark.threat("T-65")
async def test_others_learn_nothing_of_kept_names(shared: ApiLab) -> None:
    assert (await shared.ask("GET", "/v1/service-names", as_="rose")).body == {"names": []}
    refused = [
        await shared.ask("DELETE", f"/v1/service-names/{name}", as_="rose")
        for name in ("pay", "never")
    ]
    assert refused[0].status == 403
    assert refused[0].body == refused[1].body


async def test_name_is_not_kept_where_nobody_wants_it(shared: ApiLab) -> None:
    await shared.ask("POST", "/v1/services", {"name": "preview-7"})
    await shared.ask("DELETE", "/v1/services/preview-7?keep_name=false")
    left = (await shared.ask("GET", "/v1/service-names")).body
    assert [one["name"] for one in left["names"]] == ["api", "pay"]
