"""A manager's Vault routes list as OpenBao does, and refuse what they do not implement."""

import pytest

from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from tests.unit.api.fixtures import lab, stores
from tests.unit.api.lab import ApiLab

__all__ = ["lab", "stores"]

LIST = "/v1/secret/metadata/?list=true"


async def create_secrets(lab: ApiLab, *names: str, team: str = "red") -> None:
    for name in names:
        await lab.request("POST", f"/v1/secrets?name={name}&label=team={team}", b"value")


@pytest.mark.parametrize(
    ("query", "keys"),
    [
        ("", "abc"),
        ("&limit=2", "ab"),
        ("&limit=5000", "abc"),
        ("&after=a", "bc"),
        ("&after=a/&limit=1", "b"),
    ],
)
async def test_list_applies_after_and_limit(lab: ApiLab, query: str, keys: str) -> None:
    await create_secrets(lab, *"cab")
    for method, target in (("GET", LIST), ("LIST", "/v1/secret/metadata?")):
        assert (await lab.request(method, target + query)).body == {"data": {"keys": list(keys)}}


async def test_list_without_entries_gets_404(lab: ApiLab) -> None:
    responses = [await lab.request("GET", LIST)]
    await create_secrets(lab, "db")
    responses.append(await lab.request("GET", f"{LIST}&after=db"))
    responses.append(await lab.request("GET", "/v1/secret/metadata/db?list=true"))
    assert [(found.status, found.body) for found in responses] == [(404, {"errors": []})] * 3


async def test_page_of_a_deployer_has_only_the_secrets_of_their_team(lab: ApiLab) -> None:
    await create_secrets(lab, "b", "d", "e")
    await create_secrets(lab, "a", "c", team="blue")
    deployer = OperatorRecord(
        id="dan", role=OperatorRole.DEPLOYER, labels={"team": "red"}, created_at=0.0,
        serials=("1",), not_after=9e9,
    )  # fmt: skip
    await lab.control.write(deployer)
    page = await lab.request("GET", f"{LIST}&limit=2", as_="dan")
    assert page.body["data"]["keys"] == ["b", "d"]


@pytest.mark.parametrize("header", ["X-Vault-Wrap-TTL", "X-Vault-Namespace"])
async def test_wrapping_and_namespaces_are_refused(lab: ApiLab, header: str) -> None:
    await create_secrets(lab, "db")
    for target in (LIST, "/v1/secret/metadata/db", "/v1/sys/internal/ui/mounts/secret"):
        response = await lab.request("GET", target, headers={header: "60"})
        assert (response.status, list(response.body)) == (400, ["errors"])
