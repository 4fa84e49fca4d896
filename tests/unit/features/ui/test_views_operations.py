"""Rollouts, managers, keys and the audit on the pages of `strongroom ui`."""

import re
from typing import Any

import pytest

from tests.unit.cli.canned import Canned
from tests.unit.features.ui.browser import Browser
from tests.unit.features.ui.canned import HOSTILE

TIME = "2026-01-01T00:00:00.000Z"
ROLLOUT: dict[str, Any] = {
    "id": "r" * 26,
    "what": "rotate",
    "name": "db",
    "version": 2,
    "spec_number": None,
    "state": "paused",
    "reason": "web on n1 is unhealthy",
    "started_at": TIME,
    "finished_at": None,
    "can_go_back": True,
    "reached": 1,
    "total": 3,
}
TARGET = {
    "service": "web",
    "node": "n1",
    "state": "failed",
    "released_at": TIME,
    "at": TIME,
    "error": "",
}
MANAGER = {
    "name": "m1",
    "state": "ready",
    "leader": True,
    "api_address": "m1:7443",
    "join_address": "m1:7444",
    "joined_at": TIME,
    "unlocking": {"by": "provider-file"},
}
STATUS = {
    "managers": [MANAGER],
    "key_epoch": 4,
    "engine": {"kind": "etcd", "version": "3.5", "size_bytes": 2048, "quota_bytes": 0},
}
ENTRY: dict[str, Any] = {
    "position": 9,
    "at": TIME,
    "caller": "spiffe://t/operator/ada",
    "action": "secret.rotate",
    "resource": "secret/db",
    "allowed": False,
    "count": 3,
    "detail": "",
    "request_id": "q" * 26,
}


def test_rollouts_are_listed_with_their_progress(page: Browser, manager: Canned) -> None:
    others = [{**ROLLOUT, "name": "web", "what": "spec", "spec_number": 7}] * 60
    manager.on("GET /v1/rollouts", (200, {"rollouts": [ROLLOUT, *others]}))
    text = page.get("/rollouts").text
    assert "db, version 2" in text
    assert "web, settings v7" in text
    assert '<progress value="1" max="3"' in text
    assert "1 to 50 of 61" in text
    assert "51 to 61 of 61" in page.get("/rollouts?from=50").text
    assert "1 rollout found" in page.get("/rollouts?name=DB").text


@pytest.mark.parametrize(
    ("state", "verbs"), [("paused", {"resume", "rollback"}), ("running", {"pause", "rollback"})]
)
def test_rollout_page_suggests_commands_that_fit_its_state(
    page: Browser, manager: Canned, state: str, verbs: set[str]
) -> None:
    late = {**TARGET, "node": "n2", "error": "disk full"}
    shown = {**ROLLOUT, "state": state, "policy": {"canary": 1}, "targets": [TARGET, late]}
    manager.on(f"GET /v1/rollouts/{ROLLOUT['id']}", (200, shown))
    text = page.get(f"/rollouts/{ROLLOUT['id']}").text
    assert set(re.findall(r"strongroom rollout (\w+)", text)) == {*verbs, "inspect"}
    assert text.index("disk full") < text.index("/nodes/n1")


def test_ended_rollout_needs_attention_while_its_program_fails(page, manager):
    crashed = {**ROLLOUT, "state": "failed", "ended_as": "finished", "finished_at": TIME}
    manager.on("GET /v1/rollouts", (200, {"rollouts": [crashed, {**ROLLOUT, "state": "finished"}]}))
    assert "1 rollout found" in page.get("/rollouts?attention=1").text


def test_page_of_a_waiting_rollout_says_why_it_waits_and_does_not_look_finished(
    page: Browser, manager: Canned
):
    def get(**fields: object) -> str:
        shown = {**ROLLOUT, "what": "service", "state": "running", "reason": "", **fields}
        manager.on("GET /v1/rollouts/r", (200, shown))
        return page.get("/rollouts/r").text

    targets = [{**TARGET, "state": "released", "node": node} for node in ("n1", "n2")]
    text = get(targets=targets, waiting="node n2 is down", nodes_down=["n2"])
    assert "It waits: node n2 is down" in text
    assert re.findall(r'/nodes/(\w+)".*?"badge \w+">(.*?)<', text) == [
        ("n2", "node down"),
        ("n1", "released"),
    ]
    assert "rollout pause" not in text, "without a policy, the managers refuse it"
    text = get(targets=[{**TARGET, "state": "done"}], total=1, waiting="1 of 2 replicas wait")
    assert "<progress" not in text
    assert ">running<" not in text


def test_rollouts_page_distinguishes_a_rollback_from_a_new_version(page: Browser, manager: Canned):
    rollouts = [{**ROLLOUT, "before": 1}, {**ROLLOUT, "version": 1, "before": 2}]
    manager.on("GET /v1/rollouts", (200, {"rollouts": rollouts}))
    listed = re.findall("db, (.*?)<", page.get("/rollouts").text)
    assert listed == ["version 2", "back to version 1"]


@pytest.mark.parametrize(
    ("keys", "shown"),
    [
        ((200, {"recovery_keys": []}), "Only the unlock key decrypts backups"),
        ((200, {"recovery_keys": [{"id": "k" * 26, "created_at": TIME}]}), "k" * 26),
        ((403, {"code": "permission_denied", "message": "no"}), "may not see it: recovery keys"),
    ],
    ids=["none", "one", "hidden"],
)
def test_cluster_page_shows_managers_and_recovery_keys(
    page: Browser, manager: Canned, keys: Any, shown: str
) -> None:
    manager.on("GET /v1/status", (200, STATUS))
    manager.on("GET /v1/recovery-keys", keys)
    response = page.get("/cluster")
    assert response.status == 200
    assert shown in response.text
    assert "m1:7443" in response.text
    assert "provider-file" in response.text


def test_cluster_page_shows_the_result_of_the_last_scheduled_backup(page: Browser, manager: Canned):
    backups = [{"good_at": TIME, "error": ""}, {"good_at": None, "error": "disk full"}, None]
    managers = [{**MANAGER, "name": f"m{n}", "backup": backup} for n, backup in enumerate(backups)]
    manager.on("GET /v1/status", (200, {**STATUS, "managers": managers}))
    manager.on("GET /v1/recovery-keys", (200, {"recovery_keys": []}))
    text = page.get("/cluster").text
    assert "m0 creates scheduled backups. The last successful backup is from <time" in text
    assert "m1 creates scheduled backups. None has succeeded yet." in text
    assert "The last one failed: disk full" in text
    assert "m2 creates scheduled backups" not in text


def test_audit_page_passes_filters_to_manager_and_shows_entries(page: Browser, manager: Canned):
    manager.on("GET /v1/audit", (200, {"entries": [ENTRY], "next": 7}))
    text = page.get(f"/audit?request_id={'q' * 26}&refused=true&cursor=12&limit=9").text
    query = f"order=newest&limit=50&request_id={'q' * 26}&refused=true&cursor=12"
    assert manager.get_only_request().path == f"/v1/audit?{query}"
    assert "operator/ada" in text
    assert ">refused<" in text
    assert "x3" in text
    assert "cursor=7" in text
    assert f"strongroom audit query --request-id {'q' * 26} --refused" in text


def test_history_of_a_secret_says_that_an_earlier_one_had_its_name(page, manager):
    manager.on("GET /v1/audit", (200, {"entries": [ENTRY], "next": None, "name_reused_at": TIME}))
    assert "an earlier secret had this name" in page.get("/audit?resource=+secret/db+").text
    assert manager.get_only_request().path.endswith("&resource=secret%2Fdb")


def test_audit_page_shows_the_node_and_secrets_of_each_delivery(page: Browser, manager: Canned):
    objects = [
        {"resource": "secret/db", "id": "a" * 26, "version": 2},
        {"resource": "", "id": "b" * 26, "version": 1},
    ]
    entry = {**ENTRY, "delivery": {"node": "n1", "objects": objects}}
    manager.on("GET /v1/audit", (200, {"entries": [entry], "next": None}))
    text = page.get("/audit?resource=secret/db").text
    assert '<a href="/nodes/n1">node/n1</a>' in text
    assert f"secret/db version 2, {'b' * 26} version 1" in text


def test_audit_search_without_matches_stops_after_five_requests(page: Browser, manager: Canned):
    manager.on("GET /v1/audit", (200, {"entries": [], "next": 7}))
    text = page.get("/audit?caller=ada").text
    assert len(manager.requests) == 5
    assert "No entry matches so far." in text
    assert "Older entries" in text


def test_audit_page_says_that_it_does_not_search_archives(page: Browser, manager: Canned) -> None:
    pages = ({"entries": [], "next": None, "checkpoint": end} for end in (None, {"number": 1}))
    manager.on("GET /v1/audit", *((200, content) for content in pages))
    assert ["audit archives" in page.get("/audit").text for _ in range(2)] == [False, True]


def test_audit_page_explains_denied_permission(page: Browser, manager: Canned) -> None:
    manager.on("GET /v1/audit", (403, {"code": "permission_denied", "message": "no"}))
    response = page.get("/audit")
    assert response.status == 200
    assert "may not see it: the audit" in response.text


def test_audit_page_does_not_refresh_itself(page: Browser, manager: Canned) -> None:
    """Reading the audit log adds an entry to it, so automatic refreshes would flood the log."""
    manager.on("GET /v1/audit", (200, {"entries": [ENTRY], "next": None}))
    assert "data-still" in page.get("/audit").text
    assert 'document.querySelector("[data-still]")' in page.get("/static/live.js").text


@pytest.mark.threat("T-88")
def test_hostile_text_is_escaped_on_rollout_cluster_and_audit_pages(page: Browser, manager: Canned):
    manager.follows_declarations = False  # also in place of numbers

    def make_hostile(row: dict[str, Any], *but: str) -> dict[str, Any]:
        return {
            key: HOSTILE if value is None or (isinstance(value, str) and key not in but) else value
            for key, value in row.items()
        }

    bad = make_hostile(ROLLOUT, "id")
    manager.on("GET /v1/rollouts", (200, {"rollouts": [bad]}))
    manager.on("GET /v1/rollouts/r", (200, {**bad, "targets": [make_hostile(TARGET)]}))
    manager.on("GET /v1/audit", (200, {"entries": [make_hostile(ENTRY)], "next": 7}))
    engine = {"kind": HOSTILE, "version": HOSTILE, "size_bytes": 1, "quota_bytes": 1}
    status = {"managers": [make_hostile(MANAGER)], "key_epoch": HOSTILE, "engine": engine}
    manager.on("GET /v1/status", (200, status))
    manager.on(
        "GET /v1/recovery-keys", (200, {"recovery_keys": [{"id": HOSTILE, "created_at": HOSTILE}]})
    )
    for path in ("/rollouts", "/rollouts/r", "/cluster", "/audit?caller=%3Cimg%3E"):
        text = page.get(path).text
        assert re.search(r"&lt;(script|img)", text), path
        assert not re.search(r"<(script>|img|b>)|[\x1b\u202e]|\b49\b", text), path


@pytest.mark.threat("T-227")
def test_audit_page_shows_address_and_changes_as_text(page: Browser, manager: Canned) -> None:
    changes = [
        {"object": "secret/db", "setting": "keep", "old": "1", "new": "7"},
        {"object": "team/red", "setting": "group", "old": None, "new": "<img>\x1b"},
    ]
    entry = {**ENTRY, "allowed": True, "address": "192.0.2.1", "changes": changes}
    manager.on("GET /v1/audit", (200, {"entries": [entry], "next": None}))
    text = page.get("/audit").text
    assert "<small>from 192.0.2.1</small>" in text
    assert "<small>keep: 1 -&gt; 7</small>" in text
    assert "team/red group: &#39;&lt;img&gt;" in text
    assert not re.search("<img>|\x1b", text)


def test_audit_page_folds_routine_entries_unless_it_has_a_filter(page: Browser, manager: Canned):
    alive = {**ENTRY, "caller": "spiffe://t/manager/m1", "action": "cluster.alive", "allowed": True}
    manager.on("GET /v1/audit", (200, {"entries": [alive, alive, ENTRY], "next": None}))
    folded = page.get("/audit?cursor=12").text
    assert "cluster.alive" not in folded
    assert '2 routine entries of the managers: <a href="?all=true&amp;cursor=12">' in folded
    for query in ("all=true&cursor=12", "action=cluster"):
        assert page.get(f"/audit?{query}").text.count("cluster.alive") == 2
