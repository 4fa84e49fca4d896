"""The route of events: lines, terms, and how many may be open."""

import asyncio
import json
from typing import Any

import pytest

from strongroom.cluster.api.application import application
from strongroom.cluster.features.docker_api import routes_events as docker
from strongroom.cluster.features.docker_api.router import DockerRouter
from strongroom.cluster.features.events import operations as events
from strongroom.cluster.features.events.operations import Events
from strongroom.cluster.features.events.routes import (
    RESERVED_STREAMS,
    STREAMS,
    STREAMS_PER_CALLER,
    event_places,
)
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from tests.unit.api.fixtures import lab, stores
from tests.unit.api.lab import Answer, ApiLab, ask, caller_of

__all__ = ["lab", "stores"]  # fixtures


def lines(answer: Answer) -> list[dict[str, Any]]:
    return [json.loads(line) for line in answer.content.splitlines()]


async def test_events_come_line_by_line_and_end_with_the_revision(lab: ApiLab) -> None:
    await lab.ask("POST", "/v1/secrets?name=db", b"value-canary")
    answer = await lab.ask("GET", "/v1/events?type=secret")
    assert answer.status == 200
    assert answer.headers["content-type"] == "application/x-ndjson"
    event, whole, end = lines(answer)
    assert event["type"] == "secret"
    assert event["action"] == "create"
    assert event["name"] == "db"
    assert event["by"].endswith("/operator/ada")
    assert set(whole) == {"revision"}
    assert set(end) == {"revision"}
    assert b"value-canary" not in answer.content
    later = await lab.ask("GET", f"/v1/events?since={end['revision']}")
    assert [set(line) for line in lines(later)] == [{"revision"}]


@pytest.mark.parametrize(
    "terms",
    ["since=value-canary", "type=value-canary", "action=value-canary", "follow=value-canary"],
)
async def test_terms_that_cannot_be_are_refused(lab: ApiLab, terms: str) -> None:
    answer = await lab.ask("GET", f"/v1/events?{terms}")
    assert answer.status in {400, 422}
    assert b"value-canary" not in answer.content


async def test_a_refused_request_keeps_no_place(lab: ApiLab) -> None:
    for _ in range(STREAMS_PER_CALLER + 1):
        assert (await lab.ask("GET", "/v1/events?since=1")).status == 400
    for _ in range(STREAMS_PER_CALLER + 1):
        assert (await lab.ask("GET", "/v1/events")).status == 200


async def ended(streams: "list[asyncio.Task[Answer]]", count: int) -> None:
    """Wait until so many have ended, and give one too many the time to end as well."""
    async with asyncio.timeout(60):
        while sum(one.done() for one in streams) < count:  # noqa: ASYNC110  # any of them
            await asyncio.sleep(0.01)
    await asyncio.sleep(0.1)


@pytest.mark.threat("T-74")
async def test_a_few_auditors_leave_an_admin_his_streams(lab: ApiLab) -> None:
    """Each keeps as many open as they can; one that ended makes room."""
    auditors = [f"aud{number}" for number in range(20)]
    for name in auditors:
        record = OperatorRecord(id=name, role=OperatorRole.AUDITOR, created_at=0.0, serials=("1",))
        await lab.control.write(record)

    def follow(name: str) -> "asyncio.Task[Answer]":
        return asyncio.create_task(lab.ask("GET", "/v1/events?follow=true", as_=name))

    streams = [follow(name) for name in auditors for _ in range(STREAMS_PER_CALLER + 1)]
    await ended(streams, len(streams) - (STREAMS - RESERVED_STREAMS))
    refused = [one.result() for one in streams if one.done()]
    assert {one.status for one in refused} == {429}
    assert len(streams) - len(refused) == STREAMS - RESERVED_STREAMS
    admins = [follow("ada") for _ in range(STREAMS_PER_CALLER + 1)]
    await ended(admins, 1)
    assert [one.done() for one in admins] == [False] * STREAMS_PER_CALLER + [True]
    for one in (*streams, *admins):
        one.cancel()
    await asyncio.gather(*streams, *admins, return_exceptions=True)
    again = follow(auditors[-1])
    await asyncio.sleep(0.1)
    assert not again.done()
    again.cancel()


async def test_dockers_client_is_let_go_at_the_time_it_named(
    lab: ApiLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Not with the next sign of life, which here never comes."""
    monkeypatch.setattr(events, "KEEPALIVE_S", 3600.0)
    router, cases = DockerRouter(lab.cases.edge, ""), lab.cases
    clock = lab.control.clock
    docker.add_events(router, cases.edge, Events(cases.requests), event_places(None), clock)
    now_s, ada = clock.now_s(), caller_of(Kind.OPERATOR, "ada")
    target = f"/events?since={now_s + 0.1}&until={now_s + 0.2}"
    async with asyncio.timeout(60):
        answer = await ask(application("docker", router), "GET", target, caller=ada)
    assert answer.status == 200
    assert answer.content == b""
