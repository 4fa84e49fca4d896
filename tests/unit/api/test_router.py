"""The router checks handlers and requests against the declared API operations."""

import pytest

from strongroom.cluster.api.router import Router
from strongroom.cluster.protocol.api import teams
from tests.harness.documentation.api_schema import validate_response
from tests.unit.api.lab import ApiLab


def test_handler_is_refused_if_its_defaults_or_path_parameters_differ_from_the_declared_api():
    async def other_default(context, name, *, keep_services=True) -> None: ...
    async def other_name(context, team, *, keep_services=False) -> None: ...

    for handler in (other_default, other_name):
        with pytest.raises(TypeError, match="remove_team differ"):
            Router().write(teams.remove_team)(handler)


async def test_caller_is_authenticated_before_the_body_is_decoded(lab: ApiLab) -> None:
    assert (await lab.request("POST", "/v1/services", b"{", as_="nobody")).status == 401
    assert (await lab.request("POST", "/v1/services", b"{")).status == 400


@pytest.mark.parametrize(
    ("status", "content", "error"),
    [
        (200, b"{}", "name is missing"),
        (200, b'{"name": 1}', "name is int, not string"),
        (200, b'{"name": "a", "more": 1}', "more is not declared"),
        (201, b'{"name": "a"}', "undeclared status"),
        (404, b'{"message": "a"}', "code is missing"),
    ],
)
def test_response_validator_rejects_deviations_from_the_schema(
    status: int, content: bytes, error: str
) -> None:
    with pytest.raises(AssertionError, match=error):
        validate_response("DELETE", "/v1/teams/a", status, content)


async def test_query_parameters_of_one_request_do_not_leak_into_the_next(lab: ApiLab) -> None:
    queries = ["", "&label=a=1&label=b=2", "&keep=x", "", "&l%61bel=c=3", "&label=d=4&keep=x"]
    found = []
    for number, query in enumerate(queries):
        response = await lab.request("POST", f"/v1/secrets?name=s{number}{query}", b"value")
        stored = await lab.request("GET", f"/v1/secrets/s{number}")
        found.append((response.status, stored.body.get("labels")))
    plain, refused = (201, {}), (400, None)
    assert found == [plain, (201, {"a": "1", "b": "2"}), refused, plain, (201, {"c": "3"}), refused]
    assert (await lab.request("POST", "/v1/secrets?keep=2", b"value")).status == 400


async def test_query_cannot_set_an_undeclared_handler_parameter(lab: ApiLab) -> None:
    await lab.join_node("n1")
    assert (await lab.request("PATCH", "/v1/nodes/n1?only_if=text", {})).status == 400
