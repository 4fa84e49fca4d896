"""The HTTP routes of the audit log: parameters, verification and archives."""

import json
from pathlib import Path

import pytest

from strongroom.cluster.api.application import application
from strongroom.cluster.features.audit_reports.manager import archive_routes
from tests.harness.components.stores import StoreFixture
from tests.unit.api.fixtures import lab, stores
from tests.unit.api.lab import ApiLab, send_request
from tests.unit.features.audit_reports.reading import Archive

__all__ = ["lab", "stores"]  # fixtures

REQUEST_ID = "a" * 26


async def test_request_id_of_a_write_finds_its_audit_entry(lab: ApiLab) -> None:
    headers = {"strongroom-request-id": REQUEST_ID}
    made = await lab.request("POST", "/v1/secrets?name=db", b"CANARY-7f3a", headers=headers)
    assert made.status == 201
    found = await lab.request("GET", f"/v1/audit?request_id={REQUEST_ID}", as_="aud")
    (entry,) = found.body["entries"]
    assert entry["caller"] == "spiffe://lab.example/operator/ada"
    assert entry["action"] == "secret.create"
    assert entry["resource"] == "secret/db"
    assert entry["allowed"] is True
    assert found.body["next"] is None
    whole = await lab.request("GET", "/v1/audit?order=newest&limit=2")
    assert len(whole.body["entries"]) == 2
    assert b"CANARY" not in found.content + whole.content


async def test_since_parameter_accepts_iso_8601_times(lab: ApiLab) -> None:
    await lab.request("POST", "/v1/secrets?name=db", b"v")
    for since, expected in (("2025-12-31T23:00:00Z", 1), ("2026-01-02T00:00:00", 0)):
        found = await lab.request("GET", f"/v1/audit?since={since}&action=secret")
        assert len(found.body["entries"]) == expected, since


@pytest.mark.parametrize(
    "query", ["since=yesterday", "cursor=-1", "limit=0", "limit=100000", "order=x", "caller=%0a"]
)
async def test_invalid_audit_query_parameter_returns_400(lab: ApiLab, query: str) -> None:
    response = await lab.request("GET", f"/v1/audit?{query}")
    assert response.status == 400
    assert response.body["code"] == "invalid_request"


async def test_verification_route_reports_an_intact_audit_log(lab: ApiLab) -> None:
    response = await lab.request("GET", "/v1/audit/verification", as_="aud")
    assert response.status == 200
    assert response.body["whole"] is True


async def test_archive_route_streams_entries_and_then_a_done_marker(
    stores: StoreFixture, lab: ApiLab, tmp_path: Path
) -> None:
    archive = Archive(lab.control, stores, tmp_path)
    file = await archive.export("db")
    app = application("admin", archive_routes(lambda: archive.archives))
    (listed,) = (await send_request(app, "GET", "/admin/audit/archives")).body["archives"]
    assert listed["name"] == file.name
    assert listed["verdict"] == "whole"
    response = await send_request(app, "GET", f"/admin/audit/archives/{file.name}")
    *entries, end = map(json.loads, response.content.splitlines())
    assert "secret/db" in {entry["resource"] for entry in entries}
    assert end == {"done": True}
