"""Tests the web UI's live diagram of the cluster's managers, nodes and deliveries."""

import re
from datetime import timedelta
from typing import Any
from urllib.parse import quote

import pytest

from strongroom.cluster.client import connection
from strongroom.cluster.features.ui.drawing import Manager, picture
from tests.unit.cli.canned import Canned
from tests.unit.features.ui.browser import Browser
from tests.unit.features.ui.canned import HOSTILE, format_hour

LONG = "a-name-that-is-much-too-long-for-a-box"


def build_manager(name: str, state: str = "ready", *, leader: bool = False) -> dict[str, Any]:
    return {"name": name, "state": state, "leader": leader, "api_address": "127.0.0.1:1"}


def build_secret(name: str, version: int = 1, *, confirmed: bool = True) -> dict[str, Any]:
    return {
        "name": name, "config": False, "version": version, "sent_at": format_hour(version),
        "sent_by": "m1", "confirmed": confirmed,
    }  # fmt: skip


def build_node(name: str, state: str = "ready", services: int = 1, more: int = 0) -> dict[str, Any]:
    used = {
        "name": LONG,
        "secrets": [build_secret("db", 2, confirmed=False), build_secret(LONG)],
        "more": more,
    }
    return {
        "name": name, "state": state, "since": format_hour(3),
        "manager": "m1" if state == "ready" else None,
        "services": [used] * services, "more": more,
    }  # fmt: skip


def build_grouped_topology(*sizes: int, away: int = 0) -> dict[str, Any]:
    return {
        "found": sum(sizes) + away,
        "nodes": [],
        "groups": [
            {"manager": f"m{number}", "nodes": size, "wanted": size // 2, "reached": size // 4}
            for number, size in enumerate(sizes)
        ],
        "away": [f"far{number}" for number in range(min(away, 12))],
        "away_found": away,
        "change": {"secret": "db", "version": 7, "wanted": 9, "reached": 4},
    }


MANAGERS = [
    build_manager("m0", leader=True),
    build_manager("m1"),
    build_manager("m2", "down or locked"),
]
NODES = [build_node("n1"), build_node("n2", "down")]


@pytest.fixture(autouse=True)
def cluster(manager: Canned) -> Canned:
    manager.on("GET /v1/managers", (200, {"managers": MANAGERS}))
    manager.on("GET /v1/topology", (200, {"found": 2, "nodes": NODES}))
    return manager


def strip_tags(html: str) -> str:
    return " ".join(re.sub(r"<[^>]*>", " ", html).split())


def test_node_in_unknown_state_is_labelled_not_connected_yet() -> None:
    """After a restore, even nodes that were connected before are in the state `unknown`. The label
    "never connected" would be wrong for them.
    """
    (drawn,) = picture([], {"nodes": [build_node("n1", "unknown")]}).below
    assert drawn.away == "not connected yet"


@pytest.mark.parametrize("count", range(13))
def test_every_node_is_drawn_once_with_failing_nodes_first(count: int) -> None:
    nodes = [build_node(f"n{n:02}", services=n % 5) for n in range(count)]
    if count > 2:
        nodes[-1] = build_node("cut", "down")
        nodes[-2]["services"] = [{**build_node("")["services"][0], "error": "no space"}]
    drawn = picture([], {"nodes": nodes})
    names = [box.name for box in (*drawn.above, *drawn.below)]
    assert sorted(names) == sorted(row["name"] for row in nodes)
    assert count <= 2 or names[:2] == ["cut", nodes[-2]["name"]]


@pytest.mark.parametrize(
    ("states", "is_lost"),
    [("rrl", False), ("rll", True), ("rl", True), ("rrrll", False), ("rrlll", True), ("rj", False)],
)
def test_quorum_is_a_majority_of_voting_managers(states: str, is_lost: bool) -> None:
    words = {"r": "ready", "l": "down or locked", "j": "joining"}
    drawn = picture([Manager("m", "", words[letter], True) for letter in states], {"nodes": []})
    assert drawn.quorum.is_lost is is_lost
    assert any(box.state == "ready" or box.is_leader for box in drawn.managers) is not is_lost


@pytest.mark.parametrize("size", [1, 13, 333, 5_000])
def test_box_for_a_group_of_nodes_contains_one_square_per_node(size: int) -> None:
    managers = [Manager(f"m{number}", "", "ready") for number in range(3)]
    drawn = picture(managers, build_grouped_topology(size, 0, size, away=3))
    assert [box.group["nodes"] for box in drawn.groups] == [size, 0, size]
    group = drawn.groups[0]
    corners = re.findall(r"M(\d+) (\d+)", "".join(group.squares.values()))
    assert len(set(corners)) == size
    assert all(int(x) < group.width and int(y) < group.height for x, y in corners)


def test_diagram_shows_the_states_of_managers_nodes_and_deliveries(page: Browser) -> None:
    html = page.get("/picture").text
    for words in ("n2 cut off since 03:00", "m2 down or locked", "m0 leader", "db sending v2"):
        assert words in strip_tags(html)
    assert "Majority lost" not in html
    assert "<code data-copy>sudo strongroom unlock</code>" in html
    assert f'data-at="{format_hour(2)}" data-label="db v2" data-from="m1"' in html


def test_a_manager_without_a_majority_is_not_shown_as_ready(page: Browser, manager: Canned) -> None:
    alone = [MANAGERS[0], {**MANAGERS[1], "state": "down or locked"}, MANAGERS[2]]
    manager.on("GET /v1/managers", (200, {"managers": alone}))
    text = strip_tags(page.get("/picture").text)
    assert "Majority lost 1 of 3 managers is up, and 2 are needed." in text
    assert "m0 waits for others" in text


def test_many_nodes_are_drawn_in_groups(page: Browser, manager: Canned) -> None:
    manager.on("GET /v1/topology", (200, build_grouped_topology(400, 390, 200, away=10)))
    html = page.get("/picture").text
    for words in ("400 nodes", "far2 and 7 more", "has db v7: 4 of 9 nodes", "97 of 195 have v7"):
        assert words in strip_tags(html)
    assert 'data-label="db v7"' in html


def test_ui_keeps_showing_the_last_cluster_diagram_while_no_manager_is_available(
    page: Browser, manager: Canned, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "RETRY_FOR_S", 0.0)
    locked = (503, {"code": "locked", "message": "locked", "retryable": False})
    alone = {**MANAGERS[0], "api_address": manager.endpoint}
    manager.on("GET /v1/managers", (200, {"managers": [alone, MANAGERS[1]]}), locked)
    assert "via m1" in page.get("/picture").text
    text = strip_tags(page.get("/picture").text)
    for words in ("Majority lost", "as they were at", "m0 waits for others", "m1 down or", "db"):
        assert words in text
    assert "via m1" not in text


def test_dead_manager_stays_down_when_the_majority_returns(page, manager, monkeypatch):
    """The new leader renews its lease too, so the managers list it as ready for some seconds."""
    monkeypatch.setattr(connection, "RETRY_FOR_S", 0.0)
    managers = [{**build_manager(name), "api_address": manager.endpoint} for name in ("m0", "m1")]
    manager.on("GET /v1/managers", (200, {"managers": [*managers, build_manager("m2")]}))
    manager.on("GET /v1/topology", (503, {"code": "no_quorum", "message": "no majority"}))
    page.get("/picture")
    manager.on("GET /v1/topology", (200, {"found": 2, "nodes": NODES}))
    assert "m2 down or locked" in strip_tags(page.get("/picture").text)
    monkeypatch.setattr("strongroom.cluster.features.ui.picture.AFTER_OUTAGE", timedelta())
    assert "m2 down or locked" not in strip_tags(page.get("/picture").text)


def test_diagram_highlights_a_secret_whose_name_is_typed_in_another_case(page, manager):
    chosen = {"nodes": 1, "services": 1, "name": "db"}
    manager.on("GET /v1/topology", (200, {"found": 2, "nodes": NODES, "chosen": chosen}))
    assert page.get("/picture?secret=+DB").text == page.get("/picture?secret=db").text


def test_diagram_shows_configured_manager_addresses_when_no_manager_is_available(
    page: Browser, manager: Canned, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "RETRY_FOR_S", 0.0)
    manager.on("GET /v1/managers", (503, {"code": "locked", "message": "locked"}))
    text = strip_tags(page.get("/picture").text)
    assert "No manager is available" in text
    assert f"{manager.endpoint} waits for others" in text


@pytest.mark.threat("T-88")
def test_hostile_text_is_escaped_in_diagram(page: Browser, manager: Canned) -> None:
    manager.follows_declarations = False  # also in place of numbers
    bad = {**build_node(HOSTILE, HOSTILE), "since": HOSTILE, "manager": HOSTILE}
    used = {**build_secret(HOSTILE), "sent_at": HOSTILE, "version": HOSTILE}
    bad["services"] = [{"name": HOSTILE, "secrets": [used], "more": 0, "error": HOSTILE}]
    managers = [{**MANAGERS[0], "name": HOSTILE, "state": HOSTILE}]
    manager.on("GET /v1/managers", (200, {"managers": managers}))
    many = build_grouped_topology(3, away=1)
    many["groups"][0]["manager"] = many["change"]["secret"] = HOSTILE
    many["away"] = [HOSTILE]
    for topology in ({"found": 1, "nodes": [bad]}, many):
        manager.on("GET /v1/topology", (200, topology))
        text = page.get(f"/picture?secret={quote(HOSTILE)}").text
        assert "&lt;script&gt;" in text
        assert not re.search(r"<(script>|img|b>)|[\x1b\u202e]|\b49\b", text)


@pytest.mark.parametrize(
    ("incomplete", "label"), [(False, "Not delivered"), (True, "No delivery recorded")]
)
def test_diagram_can_list_the_secrets_that_a_node_never_received(
    page, manager, incomplete, label
) -> None:
    assert "were not delivered is not known" in page.get("/picture?not_given=1").text
    not_given = {"names": ["key"], "found": 900, "incomplete": incomplete}
    nodes = [{**build_node("n1"), "not_given": not_given}]
    manager.on("GET /v1/topology", (200, {"found": 1, "nodes": nodes}))
    assert f"{label}: key and&nbsp;899" in strip_tags(page.get("/picture?not_given=1").text)
    manager.on(
        "GET /v1/topology",
        (200, {**build_grouped_topology(9, 9, 9, away=0), "not_given": not_given}),
    )
    assert ": key and&nbsp;899" in strip_tags(page.get("/picture?not_given=1").text)
