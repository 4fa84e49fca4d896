"""Secrets, services, configs, teams and operators on the pages of `strongroom ui`."""

import re
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from strongroom.cluster.client.context_files import Context, ContextFiles
from strongroom.cluster.features.ui.views.secrets import problem_of
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import enter_dev
from tests.unit.features.ui.browser import Browser
from tests.unit.features.ui.canned import HOSTILE, SECRET, STATUS, format_hour

FILE = {"source": "db", "target": "db", "version_desired": 2, "version_mounted": 2}
TASK: dict[str, Any] = {
    "node": "n1", "node_state": "ready", "desired_state": "running", "spec_number": 1,
    "error": "", "health": "", "references": [FILE], "state": "files_in_place",
}  # fmt: skip
SCHEDULE = {"every_s": 60, "next_at": format_hour(9), "generator": "hex", "length": 1, "hook": ""}


def list_suggestions(
    page: Browser, manager: Canned, *, recommends: bool = True, **secret: object
) -> list[str]:
    advice = {"rollback_version": 1} if recommends else {}
    manager.on("GET /v1/secrets/db/versions", (200, {"versions": [], **advice}))
    manager.on("GET /v1/secrets/db/where", (200, {"receipts": []}))
    manager.on("GET /v1/secrets/db", (200, {**SECRET, **secret}))
    return re.findall("<code data-copy>strongroom secret (.*?)<", page.get("/secrets/db").text)


def test_generate_flag_is_not_suggested_for_manually_set_secret(page: Browser, manager: Canned):
    """A manually set secret must match an outside system, so a random value would break logins."""
    assert list_suggestions(page, manager) == ["where db", "rotate db FILE", "rollback db --to 1"]


def test_rollback_is_suggested_only_if_the_manager_recommends_one(page: Browser, manager: Canned):
    found = list_suggestions(page, manager, recommends=False, schedule=SCHEDULE)
    assert found == ["where db", "rotation db", "rotate db --generate"]


@pytest.mark.parametrize(
    ("older", "primary", "badge"),
    [
        ({"exposed_at": format_hour(5)}, {}, "must be retired"),
        ({}, {"exposed_at": format_hour(5)}, "must be rotated"),
        ({"exposed_at": format_hour(5)}, {"leaked": True}, "must be rotated"),
    ],
)
def test_badge_of_an_exposed_secret_follows_its_versions_and_not_the_wording(older, primary, badge):
    versions = [SECRET["versions"][0] | older, SECRET["versions"][1] | primary]
    secret = {**SECRET, "versions": versions, "must_rotate": "any words"}
    assert problem_of(secret, datetime.now(UTC)) == (badge, "bad")


def test_service_page_lists_only_its_own_rollouts(page, manager):
    spec = {"labels": {}, "references": []}
    service = {"name": "shop", "spec": spec, "tasks_running": 0, "tasks_desired": 0}
    changes = {"own": ("service", "shop"), "a": ("service", "shop2"), "b": ("rotate", "shop")}
    rollouts = [
        {"id": key, "what": what, "name": name, "state": "finished"}
        for key, (what, name) in changes.items()
    ]
    manager.on("GET /v1/services/shop", (200, service))
    manager.on("GET /v1/services/shop/tasks", (200, {"tasks": []}))
    manager.on("GET /v1/rollouts", (200, {"rollouts": rollouts}))
    assert re.findall('href="/rollouts[/?](.*?)"', page.get("/services/shop").text) == ["own"]


def test_page_of_a_removed_operator_links_to_their_history(page, manager):
    manager.on("GET /v1/operators", (200, {"operators": []}))
    assert 'href="/audit?resource=operator%2Fada"' in page.get("/operators/ada").text


@pytest.mark.parametrize(("reason", "tone"), [("not run", "warn"), ("node down", "bad")])
def test_list_of_services_shows_a_weak_point_as_a_warning(page, manager, reason, tone):
    spec = {"labels": {}, "references": []}
    service = {"name": "web", "spec": spec, "tasks_running": 1, "tasks_desired": 1}
    found = {"found": 1, "attention": {"web": reason}, "services": [service]}
    manager.on("GET /v1/search", (200, found))
    assert f'"badge {tone}">{reason}<' in page.get("/services").text


@pytest.mark.parametrize(
    ("level", "changes", "creates"),
    [
        ("use", [], []),
        ("control", ["rotate db FILE", "rollback db --to 1"], ["NAME FILE --label team=red"]),
    ],
)
def test_team_member_is_shown_only_commands_that_their_teams_may_run(
    page: Browser, manager: Canned, files: ContextFiles, context: Context, level, changes, creates
) -> None:
    files.save(context._replace(role="member"))
    team = {"members": {context.operator: "control"}, "groups": {}, "grants": {"team=red": level}}
    manager.on("GET /v1/teams", (200, {"teams": [team]}))
    manager.on("GET /v1/search", (200, {"found": 0, "attention": {}, "secrets": []}))
    assert list_suggestions(page, manager) == ["where db", *changes]
    assert re.findall("strongroom secret create (.*?)<", page.get("/secrets").text) == creates


@pytest.mark.parametrize("other", [{}, {"what": "service"}, {"name": "key"}, {"state": "finished"}])
def test_secret_page_warns_of_a_paused_rollout_only_if_the_rollout_concerns_that_secret(
    page: Browser, manager: Canned, other
):
    paused = {"id": "r1", "what": "rotate", "name": "db", "version": 2, "state": "paused"}
    rollout = {**paused, "reason": "web on n1: unhealthy", **other}
    manager.on("GET /v1/rollouts", (200, {"rollouts": [rollout]}))
    assert list_suggestions(page, manager)
    assert ("is paused: web on n1: unhealthy" in page.get("/secrets/db").text) == (not other)


def test_page_does_not_request_data_again_after_permission_was_denied(
    page: Browser, manager: Canned
):
    """Every denied request is audited, so a page that refreshes itself would flood the log."""
    manager.on("GET /v1/secrets/db/access", (403, {"code": "permission_denied", "message": "no"}))
    assert list_suggestions(page, manager) == list_suggestions(page, manager) != []
    assert [request.path for request in manager.requests].count("/v1/secrets/db/access") == 1


@pytest.mark.parametrize(
    ("role", "missing"),
    [
        ("auditor", set()),
        ("deployer", {"/picture", "/nodes", "/operators", "/audit"}),
        ("member", {"/picture", "/nodes", "/operators", "/audit"}),
        ("backup", None),
    ],
)
def test_navigation_hides_tabs_that_role_may_not_use(
    page: Browser, manager: Canned, files: ContextFiles, context: Context, role, missing
) -> None:
    def list_tabs() -> set[str]:
        return set(re.findall(r'<li\b.*?href="(.*?)"', page.get("/").text.partition("</nav>")[0]))

    manager.on("GET /v1/status", (200, STATUS))
    everything = list_tabs()
    files.save(context._replace(role=role))
    assert everything - list_tabs() == (everything if missing is None else missing)


@pytest.mark.threat("T-88")
def test_hostile_text_is_escaped_on_list_and_detail_pages(page: Browser, manager: Canned) -> None:
    def build_hostile(*fields: str) -> dict[str, Any]:
        return dict.fromkeys(fields, HOSTILE)

    pairs = {HOSTILE: HOSTILE}
    common = build_hostile("name", "created_at", "updated_at") | {
        "labels": pairs,
        "used_by": [HOSTILE],
    }
    config = common | build_hostile("created_by") | {"size": 1, "inserts": [HOSTILE]}
    spec = {
        "labels": pairs, "constraints": [HOSTILE], "account": HOSTILE,
        "references": [build_hostile("source", "target", "version", "mode")],
    }  # fmt: skip
    service = common | {"spec": spec, "tasks_running": 1, "tasks_desired": 1}
    task = TASK | build_hostile("node", "node_state", "state", "error", "reason")
    tasks = {"tasks": [task], "ended": [task], "waiting": HOSTILE.replace("`", "")}
    team = common | dict.fromkeys(("members", "groups", "grants"), pairs) | {"people": [HOSTILE]}
    operator = common | build_hostile("role", "provider", "created_by") | {"name": "x"}
    found = {"found": 1, "attention": {}, "configs": [config], "services": [service]}
    responses = {
        "search": found | {"secrets": [SECRET | common]}, "configs/x": config,
        "services/x": service, "services/x/tasks": tasks, "teams": {"teams": [team]},
        "teams/x": team, "operators": {"operators": [operator]},
    }  # fmt: skip
    manager.follows_declarations = False
    for path, response in responses.items():
        manager.on(f"GET /v1/{path}", (200, response))
    lists = ["/configs", "/services", "/teams", "/operators"]
    for path in ("/secrets", *lists, *(f"{prefix}/x" for prefix in lists)):
        shown = page.get(path)
        assert shown.status == 200, path
        assert "&lt;script" in shown.text, path
        assert not re.search(r"<(script>|img|b>)|[\x1b\u202e]|\b49\b", shown.text), path


@pytest.mark.parametrize("others", [0, 1])
def test_secret_kept_only_for_a_service_rollback_is_not_shown_as_in_use(page, manager, others):
    usage = {"used_by": ["web"], "rollback_only": ["web"], "used_by_others": others}
    assert ("rm db --drop-rollback" in list_suggestions(page, manager, **usage)) == (not others)
    manager.on("GET /v1/search", (200, {"found": 1, "attention": {}, "secrets": [SECRET | usage]}))
    for path in ("/secrets", "/secrets/db"):
        text = " ".join(re.sub("<.*?>", " ", page.get(path).text).split())
        assert "Only for a rollback of: web" in text
        assert ("in use" in text) == bool(others)
        assert ("rollback only" in text) == (not others)


def test_start_page_of_a_dev_cluster_shows_no_production_advice(
    page: Browser,
    manager: Canned,
    context: Context,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    findings = [
        {"level": "weak", "code": "too_few_managers", "why": "start with `store migrate`"},
        {"level": "weak", "code": "version_expiring", "why": "db expires soon"},
    ]
    managers = [{**STATUS["managers"][0], "name": "dev-manager"}]
    manager.on("GET /v1/status", (200, {**STATUS, "managers": managers, "findings": findings}))
    assert "store migrate" in page.get("/").text
    enter_dev(context, tmp_path / "dev", monkeypatch)
    shown = page.get("/").text
    assert "store migrate" not in shown
    assert "expires soon" in shown
    assert "strongroom status --format table" in shown
