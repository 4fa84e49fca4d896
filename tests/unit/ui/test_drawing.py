"""The live picture of `strongroom ui`: true in each state of the cluster, and nothing overlaps."""

import re
from itertools import combinations
from typing import Any

import pytest

from strongroom.cluster.client import connection
from strongroom.cluster.ui import drawing
from strongroom.cluster.ui.drawing import Box, picture
from tests.unit.cli.canned import Canned
from tests.unit.ui.browser import Browser
from tests.unit.ui.test_deliveries import at
from tests.unit.ui.test_pages import HOSTILE

LONG = "a-name-that-is-much-too-long-for-a-box"


def manager(name: str, state: str = "ready", *, leader: bool = False) -> dict[str, Any]:
    return {"name": name, "state": state, "leader": leader, "api_address": "127.0.0.1:1"}


def secret(name: str, version: int = 1, *, confirmed: bool = True) -> dict[str, Any]:
    return {
        "name": name, "config": False, "version": version, "sent_at": at(version),
        "sent_by": "m1", "confirmed": confirmed,
    }  # fmt: skip


def node(name: str, state: str = "ready", services: int = 1, more: int = 0) -> dict[str, Any]:
    used = {"name": LONG, "secrets": [secret("db", 2, confirmed=False), secret(LONG)], "more": more}
    return {
        "name": name, "state": state, "since": at(3), "manager": "m1" if state == "ready" else None,
        "services": [used] * services, "more": more,
    }  # fmt: skip


def groups(*sizes: int, away: int = 0) -> dict[str, Any]:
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


MANAGERS = [manager("m0", leader=True), manager("m1"), manager("m2", "down or locked")]
NODES = [node("n1"), node("n2", "down")]


@pytest.fixture(autouse=True)
def cluster(manager: Canned) -> Canned:
    manager.on("GET /v1/managers", (200, {"managers": MANAGERS}))
    manager.on("GET /v1/topology", (200, {"found": 2, "nodes": NODES}))
    return manager


def overlap(one: Box, other: Box) -> bool:
    beside = one.right <= other.x or other.right <= one.x
    return not beside and one.bottom > other.y and other.bottom > one.y


@pytest.mark.parametrize("managers", [1, 3, 5])
@pytest.mark.parametrize("count", range(13))
def test_boxes_are_in_the_picture_and_never_overlap(managers: int, count: int) -> None:
    states = ("ready", "down", "unknown", "evicted")
    nodes = [node(LONG, states[n % 4], services=n % 5, more=n % 2) for n in range(count)]
    drawn = picture([manager(f"m{n}") for n in range(managers)], {"nodes": nodes})
    boxes = [one.box for one in (*drawn.managers, *drawn.nodes)]
    assert len(boxes) == managers + count
    assert not [pair for pair in combinations(boxes, 2) if overlap(*pair)]
    assert all(box.x >= 0 and box.right <= drawing.WIDTH for box in boxes)
    assert all(box.y >= 0 and box.bottom <= drawn.height for box in boxes)
    for one in drawn.nodes:
        inner = [service.box for service in one.services]
        assert not [pair for pair in combinations(inner, 2) if overlap(*pair)]
        assert all(one.box.y < box.y and box.bottom < one.box.bottom for box in inner)


@pytest.mark.parametrize("size", [1, 13, 333, 5_000])
def test_a_square_for_each_node_fits_its_group(size: int) -> None:
    drawn = picture(MANAGERS, groups(size, 0, size, away=3))
    assert [one.group["nodes"] for one in drawn.groups] == [size, 0, size, 3]
    squares = "".join(drawn.groups[0].squares.values())
    corners = [(int(x), int(y)) for x, y in re.findall(r"M(\d+) (\d+)", squares)]
    assert len(set(corners)) == size
    box = drawn.groups[0].box
    assert all(box.x < x < box.right and box.y < y < box.bottom for x, y in corners)
    assert not [
        pair for pair in combinations([one.box for one in drawn.groups], 2) if overlap(*pair)
    ]


def test_the_picture_and_its_text_say_the_same(page: Browser) -> None:
    text = page.get("/picture").text
    drawn, told = text.split("The same as text")
    for part in (drawn, told):
        assert "cut off since 03:00" in part
        assert "down or locked" in part
        assert "leader" in part
    assert drawn.count('href="#lock"') == 1
    assert drawn.count('class="cable"') == 1
    assert "db</a> version 2, not confirmed yet" in told
    assert "<code data-copy>strongroom unlock</code>" in told


def test_a_version_that_was_sent_has_a_way_to_travel(page: Browser) -> None:
    """From the manager that sent it; the script compares the times."""
    text = page.get("/picture").text
    found = re.search(r'data-at="([^"]*)" data-label="db v2" data-route="(M\d+ \d+C[\d ]+)"', text)
    assert found is not None
    assert found[1] == at(2)


def test_many_nodes_are_drawn_in_groups(page: Browser, manager: Canned) -> None:
    manager.on("GET /v1/topology", (200, groups(400, 390, 200, away=10)))
    text = page.get("/picture").text
    assert "400 nodes" in text
    assert "10 cut off" in text
    assert "has db v7: 4 of 9 nodes" in text
    assert "97 of 195 that use db have version 7" in text
    assert 'data-label="db v7"' in text


def test_the_last_picture_stays_while_no_manager_can_answer(
    page: Browser, manager: Canned, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "RETRY_FOR_S", 0.0)
    locked = (503, {"code": "locked", "message": "locked", "retryable": False})
    host, port = manager.endpoint.rsplit(":", 1)
    alone = {**MANAGERS[0], "api_address": f"{host}:{port}"}
    manager.on("GET /v1/managers", (200, {"managers": [alone, MANAGERS[1]]}), locked)
    assert "No manager is available" not in page.get("/picture").text
    text = page.get("/picture").text
    assert "No manager is available" in text
    assert "Manager m0: waits for others" in text
    assert "Manager m1: down or locked" in text
    assert "connected to no manager" in text
    assert 'class="cable"' not in text


def test_without_a_picture_the_failure_is_shown(
    page: Browser, manager: Canned, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "RETRY_FOR_S", 0.0)
    manager.on("GET /v1/managers", (503, {"code": "locked", "message": "run `strongroom unlock`"}))
    assert "<code data-copy>strongroom unlock</code>" in page.get("/picture").text
    manager.on("GET /v1/managers", (200, {"managers": MANAGERS}))
    manager.on("GET /v1/topology", (404, {"code": "not_found", "message": "no"}))
    assert "<code data-copy>strongroom node ls</code>" in page.get("/picture").text


@pytest.mark.threat("T-88")
def test_hostile_text_stays_text(page: Browser, manager: Canned) -> None:
    manager.follows_declarations = False  # also in place of numbers
    bad = {**node(HOSTILE, HOSTILE), "since": HOSTILE, "manager": HOSTILE}
    used = {**secret(HOSTILE), "sent_at": HOSTILE, "version": HOSTILE}
    bad["services"] = [{"name": HOSTILE, "secrets": [used], "more": 0}]
    managers = [{**MANAGERS[0], "name": HOSTILE, "state": HOSTILE}]
    manager.on("GET /v1/managers", (200, {"managers": managers}))
    many = groups(3, away=1)
    many["groups"][0]["manager"] = many["change"]["secret"] = HOSTILE
    many["away"] = [HOSTILE]
    for answer in ({"found": 1, "nodes": [bad]}, many):
        manager.on("GET /v1/topology", (200, answer))
        text = page.get("/picture").text
        assert "&lt;script&gt;" in text
        assert not re.search(r"<(script>|img|b>)|[\x1b\u202e]|\b49\b", text)
