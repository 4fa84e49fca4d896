"""Tests the pagination of the API's lists, including permissions and invalid parameters."""

from typing import Any

import pytest

from strongroom.cluster.protocol.errors import InvalidName
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from tests.unit.api.lab import ApiLab, ApiResponse

RED, BLUE = ("r1", "r3", "r5"), ("b1", "r2", "r4", "z9")


@pytest.fixture
async def team_lab(lab: ApiLab) -> ApiLab:
    """Return a test API in which two teams, `red` and `blue`, each have secrets, configs and an
    operator with the deployer role.
    """
    for name in (*RED, *BLUE):
        team = "red" if name in RED else "blue"
        for kind in ("secrets", "configs"):
            made = await lab.request(
                "POST", f"/v1/{kind}?name={name}&label=team%3D{team}", b"value"
            )
            assert made.status == 201
    for team in ("red", "blue"):
        record = OperatorRecord(
            id=f"{team}-dan", role=OperatorRole.DEPLOYER, labels={"team": team}, created_at=0.0,
            serials=("1",), not_after=9e9,
        )  # fmt: skip
        await lab.control.write(record)
    return lab


def list_names(response: ApiResponse, key: str) -> list[str]:
    assert response.status == 200, response.body
    return [entry["name"] for entry in response.body[key]]


@pytest.mark.parametrize("kind", ["secrets", "configs"])
async def test_limit_and_after_paginate_secrets_and_configs(team_lab: ApiLab, kind: str) -> None:
    path = f"/v1/{kind}"
    whole = await team_lab.request("GET", path)
    assert list_names(whole, kind) == sorted((*RED, *BLUE))
    assert "next" not in whole.body
    first = await team_lab.request("GET", f"{path}?limit=3")
    assert list_names(first, kind) == ["b1", "r1", "r2"]
    assert first.body["next"] == "r2"
    second = await team_lab.request("GET", f"{path}?limit=3&after=r2&label=team%3Dred")
    assert list_names(second, kind) == ["r3", "r5"]
    assert second.body["next"] is None
    third = await team_lab.request("GET", f"{path}?limit=3&after=b1&prefix=r")
    assert list_names(third, kind) == ["r1", "r2", "r3"]
    assert third.body["next"] == "r3"


async def test_limit_and_after_paginate_services_and_nodes(lab: ApiLab) -> None:
    for name in ("n1", "n2"):
        await lab.control.join(name)
        made = await lab.request(
            "POST", "/v1/services", {"name": name, "uid": 20_001, "references": []}
        )
        assert made.status == 201
    for kind in ("services", "nodes"):
        first = await lab.request("GET", f"/v1/{kind}?limit=1")
        assert list_names(first, kind) == ["n1"]
        assert first.body["next"] == "n1"
        last = await lab.request("GET", f"/v1/{kind}?limit=1&after=n1")
        assert list_names(last, kind) == ["n2"]
        assert last.body["next"] is None
        assert list_names(await lab.request("GET", f"/v1/{kind}"), kind) == ["n1", "n2"]


@pytest.mark.threat("T-47")
@pytest.mark.parametrize("kind", ["secrets", "configs"])
async def test_pagination_reveals_no_names_of_another_team(team_lab: ApiLab, kind: str) -> None:
    """Neither a page's entries, its `next` cursor, nor the effect of the `after` parameter reveals
    the names of another team's objects.
    """
    reader = "red-dan"
    for limit in range(1, 8):
        after, found = "", list[str]()
        while True:
            query = f"limit={limit}" + (f"&after={after}" if after else "")
            response = await team_lab.request("GET", f"/v1/{kind}?{query}", as_=reader)
            found += list_names(response, kind)
            assert response.body["next"] in {None, found[-1]}
            if response.body["next"] is None:
                break
            after = response.body["next"]
        assert found == list(RED)
    for theirs, nobodys in (("r2", "r2x"), ("b1", "b0"), ("z9", "zzz")):
        responses: list[Any] = [
            (await team_lab.request("GET", f"/v1/{kind}?limit=1&after={after}", as_=reader)).body
            for after in (theirs, nobodys)
        ]
        assert responses[0] == responses[1]
    # As a control, the other team's deployer sees those names.
    assert list_names(
        await team_lab.request("GET", f"/v1/{kind}?limit=9", as_="blue-dan"), kind
    ) == list(BLUE)


@pytest.mark.parametrize("kind", ["secrets", "configs", "services", "nodes"])
@pytest.mark.parametrize(
    ("query", "code"),
    [
        ("limit=0", "invalid_request"),
        ("limit=-1", "invalid_request"),
        ("limit=1001", "invalid_request"),
        ("limit=" + "9" * 40, "invalid_request"),
        ("limit=ten", "invalid_request"),
        ("limit=", "invalid_request"),
        ("limit=1.5", "invalid_request"),
        ("after=a", "invalid_request"),
        ("limit=1&after=.%2e", InvalidName.code),
        ("limit=1&after=%00", InvalidName.code),
        ("limit=1&after=" + "a" * 65, InvalidName.code),
        ("limit=1&after=" + "a" * 30_000, InvalidName.code),
    ],
)
async def test_invalid_limit_or_after_gets_400(
    lab: ApiLab, kind: str, query: str, code: str
) -> None:
    response = await lab.request("GET", f"/v1/{kind}?{query}")
    assert response.status == 400
    assert response.body["code"] == code
    assert "aaa" not in response.body["message"]


async def test_permission_is_checked_before_pagination_parameters(team_lab: ApiLab) -> None:
    for query in ("limit=1", "limit=0", "limit=1&after=.."):
        assert (await team_lab.request("GET", f"/v1/nodes?{query}", as_="red-dan")).status == 403
