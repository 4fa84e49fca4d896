"""Docker's writes read field names in any case, and refuse the input that they would drop."""

import pytest

from tests.unit.api.fixtures import lab, stores
from tests.unit.api.lab import ApiLab

__all__ = ["lab", "stores"]

DRAFT = {"Name": "db", "Data": "dg=="}


async def update(lab: ApiLab, path: str, body: object, query: str = "") -> int:
    version = (await lab.request("GET", path)).body["Version"]["Index"]
    return (await lab.request("POST", f"{path}/update?version={version}{query}", body)).status


async def fetch_spec(lab: ApiLab, path: str) -> dict[str, object]:
    return dict((await lab.request("GET", path)).body["Spec"])


@pytest.mark.parametrize("kind", ["secrets", "configs"])
async def test_field_names_ignore_case_but_label_keys_do_not(lab: ApiLab, kind: str) -> None:
    draft = {"NAME": "db", "data": "dg==", "labels": {"Team": "red", "team": "blue"}}
    assert (await lab.request("POST", f"/v1.41/{kind}/create", draft)).status == 201
    assert (await fetch_spec(lab, f"/{kind}/db"))["Labels"] == draft["labels"]
    assert await update(lab, f"/{kind}/db", {"labels": {"a": "1"}}) == 200
    assert (await fetch_spec(lab, f"/{kind}/db"))["Labels"] == {"a": "1"}


async def test_template_driver_in_lower_case_makes_a_template(lab: ApiLab) -> None:
    await lab.request("POST", "/configs/create", {**DRAFT, "templating": {"name": "golang"}})
    assert (await fetch_spec(lab, "/configs/db"))["Templating"] == {"Name": "golang"}


async def test_node_update_in_lower_case_drains_the_node(lab: ApiLab) -> None:
    await lab.join_node("n1")
    assert await update(lab, "/nodes/n1", {"availability": "drain", "labels": {"a": "1"}}) == 200
    expected = {"Availability": "drain", "Labels": {"a": "1"}, "Role": "worker"}
    assert await fetch_spec(lab, "/nodes/n1") == expected
    assert await update(lab, "/nodes/n1", {"Availabilty": "drain"}) == 400
    assert await fetch_spec(lab, "/nodes/n1") == expected


async def test_service_update_takes_lower_case_and_the_parameters_of_dockers_command(
    lab: ApiLab,
) -> None:
    await lab.request("POST", "/v1/services", {"name": "web"})
    spec = {key.lower(): value for key, value in (await fetch_spec(lab, "/services/web")).items()}
    spec["labels"] = {"a": "1"}
    assert await update(lab, "/services/web", spec, "&registryAuthFrom=spec") == 200
    assert (await fetch_spec(lab, "/services/web"))["Labels"] == {"a": "1"}


@pytest.mark.parametrize(
    ("query", "fields"),
    [
        ("", {"c4n4ry": {"team": "red"}}),
        ("", {"Labels": {"a": "1"}, "labels": {"b": "2"}}),
        ("", {"Templating": {"c4n4ry": "golang"}}),
        ("", {"Templating": {"Name": "", "name": "golang"}}),
        ("?Labels=c4n4ry", {}),
        ("?c4n4ry=1", {"c4n4ry": 1}),
    ],
)
async def test_input_that_would_be_dropped_is_refused(
    lab: ApiLab, query: str, fields: dict[str, object]
) -> None:
    response = await lab.request("POST", f"/configs/create{query}", {**DRAFT, **fields})
    assert response.status == 400
    assert b"c4n4ry" not in response.content
    assert (await lab.request("GET", "/configs/db")).status == 404


async def test_empty_fields_are_accepted_whatever_their_names(lab: ApiLab) -> None:
    draft = {**DRAFT, "Driver": {"Name": "", "Options": {}}, "Templating": None, "Later": None}
    assert (await lab.request("POST", "/secrets/create", draft)).status == 201


async def test_options_may_stand_in_both_query_and_body_as_dockerode_sends_them(
    lab: ApiLab,
) -> None:
    assert (await lab.request("POST", "/secrets/create?Name=db&Data=dg==", DRAFT)).status == 201
    version = (await lab.request("GET", "/secrets/db")).body["Version"]["Index"]
    body = {"version": version, "Labels": {"a": "1"}}
    assert await update(lab, "/secrets/db", body, '&Labels={"a":"1"}') == 200
    assert (await fetch_spec(lab, "/secrets/db"))["Labels"] == {"a": "1"}


@pytest.mark.parametrize("body", [b"", b"[]", b"null", b'{"Name": 1}', b'{"Driver": [[]]}'])
async def test_malformed_body_is_refused(lab: ApiLab, body: bytes) -> None:
    assert (await lab.request("POST", "/secrets/create", body)).status == 400


async def test_deeply_nested_body_is_refused_at_any_depth(lab: ApiLab) -> None:
    for depth in range(100, 1_100, 10):
        body = b'{"Labels": {"a": %b%b}}' % (b"[" * depth, b"]" * depth)
        assert (await lab.request("POST", "/secrets/create", body)).status == 400
