"""Requests and answers of the operators' routes, over the network and on the admin socket."""

import asyncio
import contextlib

import pytest

from strongroom.cluster.api import routes_cluster
from strongroom.cluster.api.application import application
from strongroom.cluster.api.edge import Edge, LocalEdge, with_cluster
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.protocol.errors import Locked, TooManyRequests
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.stores import StoreLab
from tests.unit.api.lab import BODY_LIMIT, ApiLab, ask, caller_of
from tests.unit.control.lab import TRUST_DOMAIN


def request_id(lab: ApiLab) -> str:
    return lab.control.entropy.id()


# --- revisions ----------------------------------------------------------------------------------


async def test_answer_says_as_of_when(lab: ApiLab) -> None:
    created = await lab.ask("POST", "/v1/secrets?name=db", b"value")
    assert created.revision == str(lab.store.revision(lab.store.view.revision))
    assert created.body["revision"] == created.revision


async def test_reader_that_saw_a_write_finds_it_on_another_manager(
    lab: ApiLab, stores: StoreLab
) -> None:
    other = ApiLab(stores, await stores.open("m2", "b2"))
    for number in range(5):
        name = f"secret-{number}"
        written = await lab.ask("POST", f"/v1/secrets?name={name}", b"value")
        headers = {"strongroom-revision": written.revision}
        assert (await other.ask("GET", f"/v1/secrets/{name}", headers=headers)).status == 200


async def test_who_was_refused_reads_no_older_state_elsewhere(
    lab: ApiLab, stores: StoreLab
) -> None:
    """A refusal tells that the name is taken; whoever heard it finds the secret everywhere."""
    other = ApiLab(stores, await stores.open("m2", "b2"))
    for number in range(5):
        name = f"secret-{number}"
        await lab.ask("POST", f"/v1/secrets?name={name}", b"value")
        refused = await lab.ask("POST", f"/v1/secrets?name={name}", b"value")
        assert refused.status == 409
        headers = {"strongroom-revision": refused.revision}
        assert (await other.ask("GET", f"/v1/secrets/{name}", headers=headers)).status == 200


async def test_stranger_is_told_no_revision(lab: ApiLab) -> None:
    refused = await ask(lab.api, "GET", "/v1/secrets")
    assert refused.status == 403
    assert "strongroom-revision" not in refused.headers


async def test_revision_that_changed_nothing_of_ours_is_caught_up_with(
    lab: ApiLab, stores: StoreLab
) -> None:
    await stores.engine.campaign("some-duty", "m9", 5.0)
    seen = lab.store.revision(await stores.engine.barrier())
    assert lab.store.view.revision < seen.number
    answer = await lab.ask("GET", "/v1/secrets", headers={"strongroom-revision": str(seen)})
    assert answer.status == 200


async def test_revision_that_was_never_reached_is_refused_at_once(lab: ApiLab) -> None:
    """It would hold a place among the running requests for as long as one waited for it."""
    seen = str(lab.store.revision(lab.store.view.revision + 1_000))
    async with asyncio.timeout(5):
        answer = await lab.ask("GET", "/v1/secrets", headers={"strongroom-revision": seen})
    assert answer.status == 503
    assert answer.body["code"] == "unavailable"
    assert answer.body["retryable"] is True


@pytest.mark.parametrize(
    ("counter", "status"), [(0, 200), (2, 503)], ids=["older life", "later life"]
)
async def test_revision_of_another_life(lab: ApiLab, counter: int, status: int) -> None:
    headers = {"strongroom-revision": f"{counter}.other.999999"}
    assert (await lab.ask("GET", "/v1/secrets", headers=headers)).status == status


@pytest.mark.parametrize("text", ["", "1", "1.x", "1.first.-1", "1.first.2.3", "9" * 400])
async def test_malformed_revision_is_refused(lab: ApiLab, text: str) -> None:
    answer = await lab.ask("GET", "/v1/secrets", headers={"strongroom-revision": text})
    assert answer.status == 400
    assert answer.body["code"] == "invalid_request"


# --- request ids --------------------------------------------------------------------------------


async def test_resent_write_gets_its_first_answer(lab: ApiLab) -> None:
    headers = {"strongroom-request-id": request_id(lab)}
    first = await lab.ask("POST", "/v1/secrets?name=db", b"value", headers=headers)
    again = await lab.ask("POST", "/v1/secrets?name=db", b"value", headers=headers)
    assert first.status == 201
    assert again.status == 201
    assert first.body["id"] == again.body["id"]


async def test_write_without_a_request_id_is_a_new_one_each_time(lab: ApiLab) -> None:
    first = await lab.ask("POST", "/v1/secrets?name=db", b"value")
    again = await lab.ask("POST", "/v1/secrets?name=db", b"value")
    assert first.status == 201
    assert again.status == 409


@pytest.mark.parametrize(
    ("target", "body"),
    [("/v1/secrets?name=db", b"other"), ("/v1/secrets?name=db&label=a%3Db", b"value")],
    ids=["another body", "another query"],
)
async def test_request_id_binds_what_was_asked(lab: ApiLab, target: str, body: bytes) -> None:
    headers = {"strongroom-request-id": request_id(lab)}
    await lab.ask("POST", "/v1/secrets?name=db", b"value", headers=headers)
    reused = await lab.ask("POST", target, body, headers=headers)
    assert reused.status == 409
    assert reused.body["code"] == "request_id_reused"


@pytest.mark.parametrize("text", ["", "short", "A" * 26, "a" * 27, "1" * 26])
async def test_malformed_request_id_is_refused(lab: ApiLab, text: str) -> None:
    headers = {"strongroom-request-id": text}
    answer = await lab.ask("POST", "/v1/secrets?name=db", b"value", headers=headers)
    assert answer.status == 400
    assert answer.body["code"] == "invalid_request"
    assert (await lab.ask("GET", "/v1/secrets")).body == {"secrets": []}


# --- bodies -------------------------------------------------------------------------------------


async def test_body_that_grows_past_its_limit_ends_the_connection(lab: ApiLab) -> None:
    pieces = [b"x" * 1_024] * 6
    answer = await ask(
        lab.api, "POST", "/v1/secrets?name=db", pieces, caller=caller_of(Kind.OPERATOR, "ada")
    )
    assert answer.status == 413
    assert answer.body["code"] == "payload_too_large"
    assert answer.headers["connection"] == "close"


async def test_declared_body_is_refused_in_the_same_words(lab: ApiLab) -> None:
    answer = await lab.ask("POST", "/v1/secrets?name=db", b"x" * (BODY_LIMIT + 1))
    assert answer.status == 413
    assert answer.body["code"] == "payload_too_large"
    assert answer.body["retryable"] is False
    assert f"at most {BODY_LIMIT:,} bytes" in answer.body["message"]
    assert answer.headers["cache-control"] == "no-store"
    assert answer.headers["connection"] == "close"


async def test_body_in_pieces_within_the_limit_is_whole(lab: ApiLab) -> None:
    answer = await ask(
        lab.api,
        "POST",
        "/v1/secrets?name=db",
        [b"ab", b"", b"cd"],
        caller=caller_of(Kind.OPERATOR, "ada"),
    )
    assert answer.status == 201
    assert "connection" not in answer.headers


@pytest.mark.parametrize("label", ["a", "=b", "a%3Db&label=a%3Dc"])
async def test_malformed_label_is_refused(lab: ApiLab, label: str) -> None:
    answer = await lab.ask("POST", f"/v1/secrets?name=db&label={label}", b"value")
    assert answer.status == 400
    assert answer.body["code"] == "invalid_request"


@pytest.mark.threat("T-74")
async def test_who_waits_for_all_he_can_keeps_no_admin_from_waiting(lab: ApiLab) -> None:
    """And that caller is still answered where no wait is asked for."""
    await lab.ask("POST", "/v1/secrets?name=db", b"v")
    path = "/v1/secrets/db/rotation"
    auditor = Principal(None, f"spiffe://{TRUST_DOMAIN}/operator/aud", Role.AUDITOR)
    async with contextlib.AsyncExitStack() as polls:
        assert (await lab.ask("GET", f"{path}?wait=1", as_="aud")).status == 200
        with contextlib.suppress(TooManyRequests):
            while True:
                await polls.enter_async_context(lab.cases.edge.waiting(auditor, 30.0))
        for name, query, status in (
            ("aud", "?wait=1", 429),
            ("aud", "", 200),
            ("ada", "?wait=1", 200),
        ):
            assert (await lab.ask("GET", path + query, as_=name)).status == status
    assert (await lab.ask("GET", f"{path}?wait=1", as_="aud")).status == 200


@pytest.mark.control("T-73", without="cluster/api/edge.py::LocalEdge")
async def test_root_is_a_stranger_without_an_edge_of_his_own(lab: ApiLab) -> None:
    await lab.node("n1")

    async def evicts(edge: type[Edge]) -> bool:
        routes = routes_cluster.exposure_routes(
            edge(lab.store, lab.control.entropy), lab.cases.exposure, lab.cases.evictions
        )
        app = with_cluster(application("admin"), lambda: application("local", routes))
        return (await ask(app, "POST", "/v1/nodes/n1/evict", b"{}")).status == 200

    assert not await evicts(Edge)
    assert await evicts(LocalEdge)


async def test_a_locked_manager_says_so() -> None:
    def locked() -> None:
        raise Locked

    answer = await ask(with_cluster(application("admin"), locked), "GET", "/v1/nodes")
    assert answer.status == 503
    assert answer.body["code"] == "locked"
