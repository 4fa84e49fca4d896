"""A manager that is cut off from the majority refuses operators' requests."""

import asyncio

import pytest

from strongroom.cluster.api.application import application
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.features.events.operations import EventFilter, Events
from strongroom.cluster.features.vault_api import routes as routes_vault
from strongroom.cluster.protocol.errors import NoQuorum
from strongroom.cluster.protocol.identity import Kind
from tests.unit.api.lab import ApiLab, build_caller, send_request

ADMIN = Principal(None, "ada", Role.ADMIN)


@pytest.mark.threat("T-182")
async def test_manager_without_majority_refuses_operator_reads(lab: ApiLab) -> None:
    await lab.request("POST", "/v1/secrets?name=payroll", b"value")
    lab.store.majority.record(is_lost=True)
    for path in ("secrets", "secrets/payroll", "secrets/absent", "nodes", "events?follow=true"):
        for name in ("ada", "added-by-the-majority"):
            response = await lab.request("GET", f"/v1/{path}", as_=name)
            assert response.status == 503
            assert response.body["code"] == "no_quorum"
    assert (await lab.request("DELETE", "/v1/secrets/absent")).status == 503
    vault = application("vault", routes_vault.routes(lab.cases.edge, lab.cases.secrets))
    response = await send_request(
        vault, "GET", "/v1/secret/metadata", caller=build_caller(Kind.OPERATOR, "ada")
    )
    assert response.status == 503
    assert response.body == {"errors": [NoQuorum.default_message]}
    lab.store.majority.record(is_lost=False)
    assert b"payroll" in (await lab.request("GET", "/v1/secrets")).content


async def test_losing_the_majority_ends_event_streams_and_long_polls(lab: ApiLab) -> None:
    async def poll() -> None:
        async with lab.cases.edge.waiting(ADMIN, 30.0):
            await asyncio.sleep(30)

    lines = await Events(lab.cases.requests).open(lambda: ADMIN, EventFilter(), follow=True)
    await anext(lines)
    waits = asyncio.gather(poll(), anext(lines), return_exceptions=True)
    await asyncio.sleep(0)
    lab.store.majority.record(is_lost=True)
    assert [type(result) for result in await waits] == [NoQuorum, NoQuorum]
