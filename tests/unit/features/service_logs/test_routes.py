"""Tests the API route that returns a service's logs."""

import pytest

from tests.unit.api.fixtures import lab, stores
from tests.unit.api.lab import ApiLab

__all__ = ["lab", "stores"]  # fixtures

NODE = "a" * 26


async def test_logs_route_explains_how_to_enable_disabled_logs(lab: ApiLab) -> None:
    await lab.control.create_service("web")
    response = await lab.request("GET", "/v1/services/web/logs")
    assert response.status == 409
    assert response.body["code"] == "conflict"
    assert "service update web --logs" in response.body["message"]


async def test_logs_route_lists_nodes_that_are_connected_to_another_manager(lab: ApiLab) -> None:
    await lab.control.join("n1")
    await lab.control.create_service("web", logs=True)
    await lab.control.run_rounds(lab.control.duty())
    response = await lab.request("GET", f"/v1/services/web/logs?tail=5&after={NODE}:1.5&node=n1")
    assert response.status == 200
    elsewhere = [{"node": "n1", "manager": "127.0.0.1:7443"}]
    assert response.body["lines"] == []
    assert response.body["elsewhere"] == elsewhere
    assert (await lab.request("GET", "/v1/services/web/logs", as_="aud")).status == 403


@pytest.mark.parametrize(
    "query",
    [
        "tail=-1",
        "tail=1001",
        "tail=many",
        f"after={NODE}",
        f"after={NODE}:nan",
        f"after={NODE}:1e999",
        "after=n1:1.0",
        "&".join(["node=n1"] * 33),
    ],
)
async def test_logs_route_refuses_invalid_query_parameters(lab: ApiLab, query: str) -> None:
    await lab.control.create_service("web", logs=True)
    response = await lab.request("GET", f"/v1/services/web/logs?{query}")
    assert response.status in {400, 422}
