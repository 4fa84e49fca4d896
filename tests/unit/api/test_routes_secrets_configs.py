"""The config routes store and return configs, and never return a secret."""

from base64 import b64decode, b64encode

import pytest
from fastapi.routing import APIRoute

from strongroom.cluster.api import routes_secrets
from tests.unit.api.lab import ApiLab

CANARY = b"\x00value-canary\xff"
CONTENT = b"listen 8080;\n\x00\xff"


async def create_config(lab: ApiLab, name: str = "plain") -> None:
    response = await lab.request("POST", f"/v1/configs?name={name}&label=team=red", CONTENT)
    assert response.status == 201
    assert set(response.body) == {"id", "name", "revision"}


async def test_config_content_can_be_read_back(lab: ApiLab) -> None:
    await create_config(lab)
    response = await lab.request("GET", "/v1/configs/plain/content")
    assert b64decode(response.body["data"]) == CONTENT
    assert response.body["labels"] == {"team": "red"}
    listed = await lab.request("GET", "/v1/configs?label=team=red&prefix=pl")
    shown = await lab.request("GET", "/v1/configs/plain")
    assert listed.body == {"configs": [shown.body]}
    assert (await lab.request("GET", "/v1/configs?label=team=blue")).body == {"configs": []}
    assert "data" not in shown.body


async def test_config_can_be_labelled_and_removed(lab: ApiLab) -> None:
    await create_config(lab)
    change = {"add": {"tier": "web"}, "remove": ["team"]}
    labelled = await lab.request("PATCH", "/v1/configs/plain/labels", change)
    assert labelled.body["labels"] == {"tier": "web"}
    assert (await lab.request("DELETE", "/v1/configs/plain")).status == 200
    gone = await lab.request("GET", "/v1/configs/plain/content")
    assert gone.status == 404
    assert gone.body["code"] == "config_not_found"


@pytest.mark.threat("T-53")
@pytest.mark.parametrize("name", ["db", "DB", "db%2F1", "..%2Fsecrets%2Fdb", "*"])
async def test_no_config_route_returns_a_secret(lab: ApiLab, name: str) -> None:
    """Configs can be read back through the API, but secrets must not be. The test calls every
    registered config route with a secret's name, and with variants such as a path traversal. No
    response may contain the secret's value.

    `test_config_content_can_be_read_back` shows that the same routes do return a config's content.
    """
    await lab.request("POST", "/v1/secrets?name=db", CANARY)
    await create_config(lab)
    for route in routes_secrets.config_routes(lab.cases.edge, lab.cases.configs).routes:
        assert isinstance(route, APIRoute)
        for method in route.methods or ():
            if "{name}" in route.path:
                response = await lab.request(method, route.path.replace("{name}", name), {})
                assert response.status in {400, 404}, (method, route.path)
            else:
                response = await lab.request(method, f"{route.path}?name=other&prefix=d", b"x")
            assert b"canary" not in response.content
            assert b64encode(CANARY) not in response.content
    assert (await lab.request("GET", "/v1/secrets/db")).status == 200


@pytest.mark.threat("T-53")
async def test_auditor_cannot_read_config_content(lab: ApiLab) -> None:
    await create_config(lab)
    assert (await lab.request("GET", "/v1/configs/plain", as_="aud")).status == 200
    assert (await lab.request("GET", "/v1/configs/plain/content", as_="aud")).status == 403


async def test_config_with_template_driver_lists_the_secrets_it_inserts(lab: ApiLab) -> None:
    text = b'{{ secret "db" | json }}'
    made = await lab.request("POST", "/v1/configs?name=x&template_driver=golang", text)
    assert made.status == 201
    assert (await lab.request("GET", "/v1/configs/x")).body["inserts"] == ["db"]


@pytest.mark.parametrize(
    ("query", "reason"),
    [
        ("configs?name=x&template_driver=golang", "line 1: a template takes"),
        ("configs?name=x&template_driver=jinja", "the template driver is `golang`"),
        ("secrets?name=x&template_driver=golang", "a secret is no template"),
    ],
)
async def test_unsupported_template_syntax_or_driver_gets_400(
    lab: ApiLab, query: str, reason: str
) -> None:
    response = await lab.request("POST", f"/v1/{query}", b"{{.Node.ID}}")
    assert response.status == 400
    assert reason in response.body["message"]
    assert (await lab.request("GET", "/v1/configs")).body == {"configs": []}


async def test_resent_config_creation_gets_the_original_response(lab: ApiLab) -> None:
    sent = {"strongroom-request-id": "a" * 26}
    first = await lab.request("POST", "/v1/configs?name=plain", CONTENT, headers=sent)
    again = await lab.request("POST", "/v1/configs?name=plain", CONTENT, headers=sent)
    assert first.status == again.status
    assert first.body == again.body
    other = await lab.request("POST", "/v1/configs?name=plain", b"other", headers=sent)
    assert other.status == 409
    assert other.body["code"] == "request_id_reused"
