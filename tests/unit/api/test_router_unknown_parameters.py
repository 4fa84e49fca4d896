"""A write with a query parameter that its operation does not declare is refused."""

import re
from collections.abc import Iterator

import pytest

from strongroom.cluster.api import queries
from strongroom.cluster.api.openapi import openapi_document
from tests.harness.components.applications import build_mocked_applications
from tests.unit.api.lab import ApiLab, ApiResponse, send_request


def list_writes() -> Iterator[tuple[str, str]]:
    """Yield the method and target of each declared write, with its required parameters."""
    for path, methods in openapi_document()["paths"].items():
        for method in sorted(methods.keys() - {"get"}):
            parameters = methods[method].get("parameters", ())
            names = [row["name"] for row in parameters if row["required"] and row["in"] == "query"]
            query = "".join(f"{name}=1&" for name in names)
            yield method.upper(), f"{re.sub(r'{[a-z_]+}', '1', path)}?{query}"


async def test_every_write_of_every_listener_refuses_an_unknown_parameter(lab: ApiLab) -> None:
    admin = build_mocked_applications()["admin"]

    async def send(method: str, target: str) -> ApiResponse:
        if target.startswith("/admin/"):
            return await send_request(admin, method, target, b"{}")
        if target.startswith("/v1/stored-hooks/") and method != "POST":
            return await send_request(lab.local_api, method, target, b"{}")
        response = await lab.request(method, target, {})
        is_elsewhere = response.status in {404, 405}
        return await lab.send_anonymously(method, target, {}) if is_elsewhere else response

    for method, target in list_writes():
        response = await send(method, f"{target}c4n4ry=c4n4ry")
        assert b"unknown query parameter" in response.content, (method, target)
        assert response.status == 400
        assert b"c4n4ry" not in response.content


@pytest.mark.threat("T-183")
@pytest.mark.control("T-183", without="cluster/api/queries.py::refuse_unknown_parameters")
async def test_write_with_a_misspelt_parameter_stores_nothing(
    lab: ApiLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    await lab.request("POST", "/v1/secrets?name=db", b"first")
    before = lab.store.view.revision
    for target in (
        "/v1/secrets?name=new&expire_at=2030-01-01",
        "/v1/secrets?name=new&confined=node.name==n1",
        "/v1/secrets?name=new&Confine=node.name==n1",
        "/v1/secrets?name=new&dry_run",
        "/v1/secrets/db/versions?first=1",
        "/v1/secrets/db/versions?name=other",
    ):
        assert (await lab.request("POST", target, b"second")).status == 400, target
    assert (await lab.request("DELETE", "/v1/secrets/db?version=1")).status == 400
    assert lab.store.view.revision == before

    monkeypatch.setattr(queries, "refuse_unknown_parameters", lambda *_: None)
    await lab.request("POST", "/v1/secrets?name=open&confined=node.name==n1", b"value")
    assert not (await lab.request("GET", "/v1/secrets/open")).body.get("confined_to")


async def test_refusal_names_the_known_parameters_and_the_corrected_write_succeeds(
    lab: ApiLab,
) -> None:
    same_id = {"strongroom-request-id": "a" * 26}
    refused = await lab.request("POST", "/v1/secrets?name=db&kep=3", b"value", headers=same_id)
    assert "`keep`" in refused.body["message"]
    created = await lab.request("POST", "/v1/secrets?name=db&keep=3&", b"value", headers=same_id)
    assert created.status == 201


async def test_write_may_repeat_only_a_parameter_that_is_a_list(lab: ApiLab) -> None:
    before = lab.store.view.revision
    assert (await lab.request("POST", "/v1/secrets?name=one&name=two", b"value")).status == 400
    assert lab.store.view.revision == before
    labelled = await lab.request("POST", "/v1/secrets?name=one&label=a=1&label=b=2", b"value")
    assert labelled.status == 201


async def test_read_ignores_an_unknown_parameter(lab: ApiLab) -> None:
    assert (await lab.request("GET", "/v1/secrets?_=1")).status == 200


async def test_caller_is_authenticated_before_the_parameters_are_checked(lab: ApiLab) -> None:
    assert (await lab.request("DELETE", "/v1/secrets/db?x=1", as_="nobody")).status == 401
