"""Tests how the operators' API handles revisions, request ids, body limits and long polls."""

import asyncio
import contextlib

import pytest

from strongroom.cluster.api import routes_cluster
from strongroom.cluster.api.application import application
from strongroom.cluster.api.edge import Edge, LocalEdge, with_cluster
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.protocol.errors import Locked, TooManyRequests
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.stores import StoreFixture
from tests.unit.api.lab import BODY_LIMIT, ApiLab, build_caller, send_request
from tests.unit.control.lab import TRUST_DOMAIN


def generate_request_id(lab: ApiLab) -> str:
    return lab.control.entropy.id()


# --- revisions ----------------------------------------------------------------------------------


async def test_creating_a_secret_returns_the_new_store_revision(lab: ApiLab) -> None:
    created = await lab.request("POST", "/v1/secrets?name=db", b"value")
    assert created.revision == str(lab.store.revision(lab.store.view.revision))
    assert created.body["revision"] == created.revision


async def test_client_that_saw_a_write_on_one_manager_also_sees_it_on_another(
    lab: ApiLab, stores: StoreFixture
) -> None:
    other = ApiLab(stores, await stores.open("m2", "b2"))
    for number in range(5):
        name = f"secret-{number}"
        written = await lab.request("POST", f"/v1/secrets?name={name}", b"value")
        headers = {"strongroom-revision": written.revision}
        assert (await other.request("GET", f"/v1/secrets/{name}", headers=headers)).status == 200


async def test_secret_reported_as_already_existing_is_also_visible_on_another_manager(
    lab: ApiLab, stores: StoreFixture
) -> None:
    """A manager that lags behind could deny that a secret exists just after another has said that
    its name is taken. To prevent this, the 409 response carries the store's revision. The client
    sends that revision with its next request, and the lagging manager catches up before it
    responds.
    """
    other = ApiLab(stores, await stores.open("m2", "b2"))
    for number in range(5):
        name = f"secret-{number}"
        await lab.request("POST", f"/v1/secrets?name={name}", b"value")
        refused = await lab.request("POST", f"/v1/secrets?name={name}", b"value")
        assert refused.status == 409
        headers = {"strongroom-revision": refused.revision}
        assert (await other.request("GET", f"/v1/secrets/{name}", headers=headers)).status == 200


async def test_unauthenticated_response_has_no_revision_header(lab: ApiLab) -> None:
    refused = await send_request(lab.api, "GET", "/v1/secrets")
    assert refused.status == 403
    assert "strongroom-revision" not in refused.headers


async def test_manager_can_catch_up_to_a_store_revision_that_changed_no_data(
    lab: ApiLab, stores: StoreFixture
) -> None:
    await stores.engine.campaign("some-duty", "m9", 5.0)
    seen = lab.store.revision(await stores.engine.barrier())
    assert lab.store.view.revision < seen.number
    response = await lab.request("GET", "/v1/secrets", headers={"strongroom-revision": str(seen)})
    assert response.status == 200


async def test_request_for_a_store_revision_that_does_not_exist_yet_gets_503_at_once(lab: ApiLab):
    """A client can ask a manager to catch up to a given store revision before it responds. If that
    revision does not exist yet, the manager must not wait, because waiting requests would use up
    its limit on concurrent requests.
    """
    seen = str(lab.store.revision(lab.store.view.revision + 1_000))
    async with asyncio.timeout(5):
        response = await lab.request("GET", "/v1/secrets", headers={"strongroom-revision": seen})
    assert response.status == 503
    assert response.body["code"] == "unavailable"
    assert response.body["retryable"] is True


@pytest.mark.parametrize(
    ("counter", "status"), [(0, 200), (2, 503)], ids=["older life", "later life"]
)
async def test_manager_returns_503_if_the_client_knows_of_a_more_recent_backup_restore(
    lab: ApiLab, counter: int, status: int
) -> None:
    """Clients send the last store revision that they saw, which includes a count of the store's
    restores. If that count is higher than the manager's, the manager is out of date and responds
    with 503. If it is lower, the revision predates a restore, and the request succeeds whatever its
    revision number.
    """
    headers = {"strongroom-revision": f"{counter}.other.999999"}
    assert (await lab.request("GET", "/v1/secrets", headers=headers)).status == status


@pytest.mark.parametrize("text", ["", "1", "1.x", "1.first.-1", "1.first.2.3", "9" * 400])
async def test_malformed_revision_is_refused(lab: ApiLab, text: str) -> None:
    response = await lab.request("GET", "/v1/secrets", headers={"strongroom-revision": text})
    assert response.status == 400
    assert response.body["code"] == "invalid_request"


# --- request ids --------------------------------------------------------------------------------


async def test_post_repeated_with_the_same_request_id_gets_the_original_response(lab: ApiLab):
    headers = {"strongroom-request-id": generate_request_id(lab)}
    first = await lab.request("POST", "/v1/secrets?name=db", b"value", headers=headers)
    again = await lab.request("POST", "/v1/secrets?name=db", b"value", headers=headers)
    assert first.status == 201
    assert again.status == 201
    assert first.body["id"] == again.body["id"]


async def test_repeated_post_without_a_request_id_is_treated_as_a_new_request(lab: ApiLab) -> None:
    first = await lab.request("POST", "/v1/secrets?name=db", b"value")
    again = await lab.request("POST", "/v1/secrets?name=db", b"value")
    assert first.status == 201
    assert again.status == 409


@pytest.mark.parametrize(
    ("target", "body"),
    [("/v1/secrets?name=db", b"other"), ("/v1/secrets?name=db&label=a%3Db", b"value")],
    ids=["another body", "another query"],
)
async def test_request_id_reused_with_other_body_or_query_gets_409(
    lab: ApiLab, target: str, body: bytes
) -> None:
    headers = {"strongroom-request-id": generate_request_id(lab)}
    await lab.request("POST", "/v1/secrets?name=db", b"value", headers=headers)
    reused = await lab.request("POST", target, body, headers=headers)
    assert reused.status == 409
    assert reused.body["code"] == "request_id_reused"


@pytest.mark.parametrize("text", ["", "short", "A" * 26, "a" * 27, "1" * 26])
async def test_malformed_request_id_is_refused(lab: ApiLab, text: str) -> None:
    headers = {"strongroom-request-id": text}
    response = await lab.request("POST", "/v1/secrets?name=db", b"value", headers=headers)
    assert response.status == 400
    assert response.body["code"] == "invalid_request"
    assert (await lab.request("GET", "/v1/secrets")).body == {"secrets": []}


# --- bodies -------------------------------------------------------------------------------------


async def test_body_that_grows_past_its_limit_ends_the_connection(lab: ApiLab) -> None:
    pieces = [b"x" * 1_024] * 6
    response = await send_request(
        lab.api, "POST", "/v1/secrets?name=db", pieces, caller=build_caller(Kind.OPERATOR, "ada")
    )
    assert response.status == 413
    assert response.body["code"] == "payload_too_large"
    assert response.headers["connection"] == "close"


async def test_content_length_over_the_limit_gets_413(lab: ApiLab) -> None:
    response = await lab.request("POST", "/v1/secrets?name=db", b"x" * (BODY_LIMIT + 1))
    assert response.status == 413
    assert response.body["code"] == "payload_too_large"
    assert response.body["retryable"] is False
    assert f"at most {BODY_LIMIT:,} bytes" in response.body["message"]
    assert response.headers["cache-control"] == "no-store"
    assert response.headers["connection"] == "close"


async def test_chunked_body_within_the_limit_is_accepted(lab: ApiLab) -> None:
    response = await send_request(
        lab.api,
        "POST",
        "/v1/secrets?name=db",
        [b"ab", b"", b"cd"],
        caller=build_caller(Kind.OPERATOR, "ada"),
    )
    assert response.status == 201
    assert "connection" not in response.headers


@pytest.mark.parametrize("label", ["a", "=b", "a%3Db&label=a%3Dc"])
async def test_malformed_label_is_refused(lab: ApiLab, label: str) -> None:
    response = await lab.request("POST", f"/v1/secrets?name=db&label={label}", b"value")
    assert response.status == 400
    assert response.body["code"] == "invalid_request"


@pytest.mark.threat("T-74")
async def test_limit_on_open_long_polls_applies_to_each_caller_separately(lab: ApiLab) -> None:
    """Each caller may have only a limited number of long polls open. A caller at that limit gets
    429 for another long poll, but its ordinary requests and an admin's long polls still succeed.
    """
    await lab.request("POST", "/v1/secrets?name=db", b"v")
    path = "/v1/secrets/db/rotation"
    auditor = Principal(None, f"spiffe://{TRUST_DOMAIN}/operator/aud", Role.AUDITOR)
    async with contextlib.AsyncExitStack() as polls:
        assert (await lab.request("GET", f"{path}?wait=1", as_="aud")).status == 200
        with contextlib.suppress(TooManyRequests):
            while True:
                await polls.enter_async_context(lab.cases.edge.waiting(auditor, 30.0))
        for name, query, status in (
            ("aud", "?wait=1", 429),
            ("aud", "", 200),
            ("ada", "?wait=1", 200),
        ):
            assert (await lab.request("GET", path + query, as_=name)).status == status
    assert (await lab.request("GET", f"{path}?wait=1", as_="aud")).status == 200


@pytest.mark.control("T-73", without="cluster/api/edge.py::LocalEdge")
async def test_caller_without_a_certificate_can_evict_a_node_only_through_the_local_admin_api(
    lab: ApiLab,
):
    await lab.join_node("n1")

    async def evicts(edge: type[Edge]) -> bool:
        routes = routes_cluster.exposure_routes(
            edge(lab.store, lab.control.entropy, lab.cases.refusals),
            lab.cases.exposure,
            lab.cases.evictions,
        )
        app = with_cluster(application("admin"), lambda: application("local", routes))
        return (await send_request(app, "POST", "/v1/nodes/n1/evict", b"{}")).status == 200

    assert not await evicts(Edge)
    assert await evicts(LocalEdge)


async def test_locked_manager_responds_with_503_locked() -> None:
    def locked() -> None:
        raise Locked

    response = await send_request(with_cluster(application("admin"), locked), "GET", "/v1/nodes")
    assert response.status == 503
    assert response.body["code"] == "locked"
