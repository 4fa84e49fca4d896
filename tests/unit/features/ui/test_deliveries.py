"""Tests the web UI's pages that show which nodes hold which secrets, now and in the past."""

import re
from typing import Any

import pytest

from strongroom.cluster.features.ui import deliveries
from strongroom.cluster.features.ui.deliveries import Delivery, by_node, known_at, moment
from strongroom.cluster.protocol.https_client import RESPONSE_LIMIT
from tests.unit.cli.canned import Canned
from tests.unit.features.ui.browser import Browser
from tests.unit.features.ui.canned import HOSTILE, SECRET, VERSION, format_hour

LIMIT = f"max_bytes={RESPONSE_LIMIT}"


def build_receipt(
    node: str, version: int, since: int, acked: int = 0, dropped: int = 0
) -> dict[str, Any]:
    """Return the API's record of delivering a secret version to a node.

    `since`, `acked` and `dropped` are the hours of the day at which the version was sent,
    acknowledged and deleted. For the last two, 0 means that it has not happened.
    """
    return {
        "secret": "db",
        "secret_id": "s" * 26,
        "config": False,
        "version": version,
        "version_state": "primary",
        "live": True,
        "node": node,
        "node_id": node,
        "node_state": "ready",
        "service": "web",
        "service_gone": False,
        "since": format_hour(since),
        "issued_at": format_hour(since),
        "acked_at": format_hour(acked) if acked else None,
        "dropped_at": format_hour(dropped) if dropped else None,
        "held": not dropped,
        "volumes": [],
    }


HISTORY = [build_receipt("n1", 1, 1, 2, 5), build_receipt("n1", 2, 4, 5), build_receipt("n2", 2, 4)]
NODE = {
    "name": "n1",
    "state": "ready",
    "state_since": format_hour(1),
    "availability": "active",
    "strength": "secure",
    "tasks": 1,
    "labels": {},
    "agent_version": "1",
}


MATRIX: dict[str, Any] = {
    "secrets": [{"name": "db", "must_rotate": "", "receipts": HISTORY}],
    "next": "db",
    "nodes": ["n1", "n2"],
    "nodes_found": 14,
    "nodes_next": "n2",
    "searched": True,
}


@pytest.fixture(autouse=True)
def cluster(manager: Canned) -> Canned:
    """Make the fake manager report a secret that has two versions and was sent to two nodes."""
    where = {"name": "db", "removed": False, "receipts": HISTORY, "left_out": 0}
    exposure = {
        "id": "n" * 26, "name": "n1", "state": "ready", "evicted_at": None, "versions": 2,
        "live": 1, "held": 1, "same_name": [], "receipts": HISTORY[:2],
        "eviction": [
            {"secret": "db", "versions": [2], "rotates": False},
            {"secret": "key", "versions": [1], "rotates": True},
        ],
    }  # fmt: skip
    manager.on("GET /v1/deliveries", (200, MATRIX))
    manager.on("GET /v1/secrets/db", (200, SECRET))
    manager.on("GET /v1/secrets/db/where", (200, where))
    manager.on("GET /v1/nodes", (200, {"nodes": [NODE, {**NODE, "name": "n2"}], "next": None}))
    manager.on("GET /v1/nodes/n1", (200, NODE))
    manager.on("GET /v1/nodes/n1/exposure", (200, exposure))
    return manager


def test_delivery_state_at_past_time_ignores_later_events() -> None:

    def get_deliveries_at(hour: int | None) -> dict[str, list[Delivery]]:
        return by_node(known_at(HISTORY, None if hour is None else format_hour(hour)))

    assert get_deliveries_at(0) == {}
    assert get_deliveries_at(1) == {"n1": [Delivery(1, "sent")]}
    assert get_deliveries_at(3) == {"n1": [Delivery(1, "mounted")]}
    assert get_deliveries_at(4) == {
        "n1": [Delivery(2, "sent"), Delivery(1, "mounted")],
        "n2": [Delivery(2, "sent")],
    }
    assert get_deliveries_at(None) == {"n1": [Delivery(2, "mounted")], "n2": [Delivery(2, "sent")]}


def test_secret_version_is_shown_on_a_node_until_the_node_deletes_it() -> None:
    evicted = [{**row, "node_state": "evicted"} for row in HISTORY]
    assert by_node(evicted) == {"n1": [Delivery(2, "may have")], "n2": [Delivery(2, "may have")]}
    still_there = [build_receipt("n1", 1, 1, 2), build_receipt("n1", 2, 4, 5)]
    assert by_node(still_there) == {"n1": [Delivery(2, "mounted"), Delivery(1, "superseded")]}
    gone = [build_receipt("n1", 1, 1, 2, 3), build_receipt("n1", 2, 4, 5, 6)]
    assert by_node(gone) == {"n1": [Delivery(2, "dropped")]}


def test_old_secret_version_is_shown_as_mounted_again_after_a_rollback() -> None:
    rolled_back = [build_receipt("n1", 1, 1, 6), build_receipt("n1", 2, 4, 5, 6)]
    assert by_node(rolled_back) == {"n1": [Delivery(1, "mounted")]}


def test_deliveries_page_shows_current_and_past_versions_per_node(page: Browser, manager: Canned):
    response = page.get("/deliveries?name=d&label=a=b&node=n&after=b&limit=9")
    assert [request.path for request in manager.requests] == [
        f"/v1/deliveries?contains=d&label=a%3Db&delivered=true&after=b&node=n&{LIMIT}",
        "/v1/lost-versions",
    ]
    assert re.search(r"v2 .*mounted", response.text)
    assert re.search(r"v2 .*sent", response.text)
    assert "2 of 14 nodes" in response.text
    assert "after=db" in response.text
    assert "nodes_after=n2" in response.text
    past = page.get("/deliveries?at=2026-01-01T03:00").text
    assert re.search(r"v1 .*mounted", past)
    assert not re.search(r"v2 ", past)
    assert f"{deliveries.RETENTION_DAYS} days" in past
    assert page.get("/deliveries?at=yesterday").status == 400


def test_time_typed_by_the_user_is_converted_to_the_api_timestamp_format() -> None:
    assert moment("") is None
    assert moment("2026-01-01T03:00") == format_hour(3)


def test_secret_page_shows_its_services_rotation_schedule_signers_and_how_to_rotate(
    page: Browser, manager: Canned
) -> None:
    text = page.get("/secrets/db").text
    assert '<a href="/services/web">web</a>' in text
    assert "2 of others" in text
    assert "strongroom secret rotate db FILE" in text
    assert "It is not known when each version was primary" in text
    scheduled = {
        "every_s": 60,
        "next_at": format_hour(9),
        "generator": "hex",
        "length": 1,
        "hook": "",
    }
    assert "signed by" not in text
    changed = {"schedule": scheduled, "signed_by": ["release", "security"]}
    manager.on("GET /v1/secrets/db", (200, {**SECRET, **changed}))
    text = page.get("/secrets/db").text
    assert "signed by</dt><dd>release and security<" in text
    assert "2026-01-01 09:00:00" in text
    assert "strongroom secret rotate db --generate" in text


def test_version_timeline_shows_the_period_before_a_backup_restore_as_unknown(
    page: Browser, manager: Canned
):
    periods = [{"since": format_hour(hour), "version": v} for hour, v in enumerate((1, 2, None, 1))]
    manager.on("GET /v1/timeline/db", (200, {"periods": periods, "restored_at": format_hour(3)}))
    text = page.get("/secrets/db").text
    drawn = re.findall(r'>(v\d|not known)</text>|<rect class="(\w+)"', text)
    assert " ".join(map("".join, drawn)) == "v2 former v1 former primary not known unknown"
    assert "The store was restored" in text


def test_page_of_a_removed_secret_still_shows_its_deliveries(page: Browser, manager: Canned):
    manager.on("GET /v1/secrets/db", (404, {"code": "secret_not_found", "message": "no db"}))
    response = page.get("/secrets/db")
    assert response.status == 200
    assert "was removed" in response.text
    assert "/nodes/n1" in response.text


def test_earlier_secret_of_the_same_name_has_its_own_page(page, manager):
    old = {**HISTORY[0], "secret_id": "o" * 26, "version_state": "removed"}
    link = f'href="/secrets/{old["secret_id"]}"'
    manager.on(
        "GET /v1/nodes/n1/exposure", (200, {"name": "n1", "receipts": [old], "eviction": []})
    )
    manager.on("GET /v1/secrets/db/where", (200, {"receipts": [], "same_name": [old["secret_id"]]}))
    assert link in page.get("/nodes/n1").text
    assert link in page.get("/secrets/db").text
    manager.on(
        f"GET /v1/secrets/{old['secret_id']}/where", (200, {"name": "db", "receipts": [old]})
    )
    text = page.get(f"/secrets/{old['secret_id']}").text
    assert "<title>Secret db" in text
    assert "was removed" in text
    assert f"strongroom secret where {old['secret_id']}<" in text


@pytest.mark.parametrize("path", ["/deliveries", "/secrets/db"])
def test_blanks_around_a_nodes_name_are_ignored(page, manager, path):
    page.get(f"{path}?node=+n1+")
    assert "node=n1&" in manager.requests[0].path


def test_node_page_lists_secrets_that_eviction_would_rotate(page: Browser, manager: Canned) -> None:
    text = page.get("/nodes/n1").text
    assert "rotate it by hand" in text
    assert re.search(r"/secrets/key.*>v\d.*rotates at once<", text)
    paths = [request.path for request in manager.requests]
    assert paths == [f"/v1/nodes/n1/exposure?{LIMIT}", "/v1/nodes/n1", "/v1/lost-versions"]
    assert "strongroom node evict NAME" in text
    assert page.get("/nodes/n1?secret=none").text.count('<th scope="row">') == 2


def test_list_of_nodes_holding_a_secret_is_paginated_by_the_manager(page: Browser, manager: Canned):
    where = {"receipts": HISTORY, "left_out": 0, "nodes_found": 90, "nodes_next": "n2"}
    manager.on("GET /v1/secrets/db/where", (200, where))
    text = page.get("/secrets/db?node=n&nodes_after=a").text
    query = f"nodes=25&node=n&nodes_after=a&dropped=50&{LIMIT}"
    assert manager.requests[0].path == f"/v1/secrets/db/where?{query}"
    assert "A page of 90 nodes" in text
    assert 'href="?node=n&amp;nodes_after=n2"' in text


def test_deleted_files_of_a_secret_are_paginated_by_the_manager(page: Browser, manager: Canned):
    where = {"receipts": HISTORY, "left_out": 0, "dropped_found": 120}
    manager.on("GET /v1/secrets/db/where", (200, where))
    text = page.get("/secrets/db?node=n&nodes_after=a&from=50").text
    assert "&dropped=50&dropped_skip=50&" in manager.requests[0].path
    assert "51 to 100 of 120" in text
    assert 'href="?node=n&amp;nodes_after=a&amp;from=100"' in text
    assert "101 to 120 of 120" in page.get("/secrets/db?from=100").text


def test_node_page_explains_why_a_section_is_hidden_from_the_users_role(
    page: Browser, manager: Canned
):
    denied = (403, {"code": "permission_denied", "message": "no"})
    manager.on("GET /v1/nodes/n1/exposure", denied)
    assert "the role admin may not see this" in page.get("/nodes/n1").text


@pytest.mark.threat("T-88")
def test_hostile_text_is_escaped_on_delivery_secret_and_node_pages(page: Browser, manager: Canned):
    """A compromised manager can send any text, so the UI cannot rely on name validation."""
    manager.follows_declarations = False  # also in place of numbers
    rows = [{**row, **dict.fromkeys(("secret", "node", "service"), HOSTILE)} for row in HISTORY]
    versions = [{**VERSION, **dict.fromkeys(("state", "created_by", "value"), HOSTILE)}]
    bad = {
        **SECRET, "name": HOSTILE, "labels": {HOSTILE: HOSTILE}, "must_rotate": HOSTILE,
        "versions": versions, "used_by": [HOSTILE], "expires_at": HOSTILE,
        "rotation": {"failing": True, "error": HOSTILE},
    }  # fmt: skip
    node = {**NODE, **dict.fromkeys(("name", "state", "availability", "strength"), HOSTILE)}
    exposure = {
        "name": HOSTILE, "state": HOSTILE, "evicted_at": HOSTILE, "versions": HOSTILE,
        "live": HOSTILE, "held": HOSTILE, "same_name": [HOSTILE], "receipts": rows,
        "eviction": [{"secret": HOSTILE, "versions": [HOSTILE], "rotates": True}],
    }  # fmt: skip
    matrix = {"name": HOSTILE, "must_rotate": HOSTILE, "receipts": rows}
    manager.on("GET /v1/deliveries", (200, {**MATRIX, "secrets": [matrix], "nodes": [HOSTILE]}))
    manager.on("GET /v1/secrets/db", (200, bad))
    manager.on("GET /v1/secrets/db/where", (200, {"receipts": rows, "left_out": 1}))
    manager.on("GET /v1/search", (200, {"nodes": [node], "found": 1, "attention": {}}))
    manager.on("GET /v1/nodes/n1", (200, node))
    manager.on("GET /v1/nodes/n1/exposure", (200, exposure))
    for path in ("/deliveries", "/secrets/db", "/nodes", "/nodes/n1?secret=%3Cimg%3E"):
        text = page.get(path).text
        assert re.search(r"&lt;(script|img)", text), path
        assert not re.search(r"<(script>|img|b>)|[\x1b\u202e]|\b49\b", text), path
        assert not re.search(r"=[^\s\"'>%]*onerror", text), path
