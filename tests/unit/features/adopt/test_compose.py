"""Tests timeouts and ownership checks of `compose up` and `down` against canned responses."""

import json
from typing import Any

import pytest

from strongroom.cluster.client.context_files import Context
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run

UP = ("compose", "--project-name=shop", "up", "--service=db", "--node=n1", "--timeout=0")


def build_service(owner: str) -> dict[str, Any]:
    """Return the API's description of the service `db`, with `owner` as its `compose` label."""
    spec = {"labels": {"compose": owner}, "references": [], "replicas": None, "global": True}
    return {"name": "db", "spec": spec, "spec_number": 3}


def build_task_reply(**task: object) -> tuple[int, Any]:
    """Return the HTTP status and body with which a fake manager lists a service's only task.

    Keyword arguments override the task's fields.
    """
    shown = {"node": "n1", "node_state": "ready", "spec_number": 3, "references": [], **task}
    return 200, {"tasks": [shown], "ended": [], "waiting": ""}


def collect_messages(run: Run, *words: str) -> list[tuple[str, str]]:
    """Run a command, and return (type, message) for each JSON line that it prints."""
    messages = [json.loads(line) for line in run(*words).out.splitlines()]
    return [(entry["type"], entry["message"]) for entry in messages]


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (build_task_reply(node="n2"), "the service is on n2; is n1 this machine's name"),
        (build_task_reply(node_state="down"), "the node is down; is strongroom-agent running?"),
        (build_task_reply(spec_number=2, error="no room"), "no room"),
        (build_task_reply(error="no room", files_error="no room"), "no room"),
        (build_task_reply(references=[{"version_desired": 2, "version_mounted": 1}]), "service ps"),
        (
            build_task_reply(references=[{"version_desired": None, "version_mounted": None}]),
            "service ps",
        ),
        ((200, {"tasks": [], "waiting": "no node satisfies x"}), "no node satisfies x"),
    ],
)
def test_compose_up_explains_why_secret_files_were_not_delivered_in_time(
    run: Run, manager: Canned, context: Context, response: tuple[int, Any], reason: str
) -> None:
    manager.on("GET /v1/services", (200, {"services": [build_service("other@n1")]}))
    manager.on("GET /v1/services/db/tasks", response)
    ((kind, message),) = collect_messages(run, *UP, "secrets")
    assert kind == "error"
    assert "the files of db are not on n1 after 0 s" in message
    assert reason in message


def test_compose_up_keeps_service_settings_that_an_operator_made(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("GET /v1/services", (200, {"services": [build_service("shop@n1")]}))
    manager.on("GET /v1/secrets/a", (200, {}))
    manager.on("GET /v1/secrets/b", (200, {}))
    manager.on("PUT /v1/services/db", (200, {"spec_number": 3, "unchanged": True}))
    manager.on("GET /v1/services/db/tasks", build_task_reply())
    assert collect_messages(run, *UP, "--secret=b", "--secret=a", "x") == [
        ("info", "the files of db are on n1")
    ]
    (update,) = (request.json for request in manager.requests if request.method == "PUT")
    assert update["spec"] == {
        "name": "db",
        "global": True,
        "replicas": None,
        "references": [{"source": "a"}, {"source": "b"}],
        "constraints": ["node.name==n1"],
        "labels": {"compose": "shop@n1"},
    }


def stub_service(manager, labels, shown=None, **spec):
    """Make the fake manager serve a service `db` that belongs to a Compose project.

    `labels` and `spec` extend the service's settings. `shown` overrides fields of the response to
    `GET /v1/services/db`.
    """
    found = build_service("shop@n1")
    found["spec"] |= {"labels": {"compose": "shop@n1", **labels}, **spec}
    manager.on("GET /v1/services", (200, {"services": [found]}))
    manager.on("GET /v1/services/db", (200, {**found, **(shown or {})}))
    manager.on("GET /v1/services/db/tasks", build_task_reply())
    manager.on("PUT /v1/services/db", (200, {"spec_number": 3}))
    for name in ("a", "b"):
        manager.on(f"GET /v1/secrets/{name}", (200, {}))


@pytest.mark.threat("T-145")
@pytest.mark.parametrize(
    ("options", "shown"),
    [((), {"owner_labels": ["team"]}), (("--label=team=blue",), {"owner_labels": []})],
    ids=["not given", "another value"],
)
def test_compose_up_and_down_do_not_change_a_service_of_another_team(
    run, manager, context, options, shown
) -> None:
    stub_service(manager, {"team": "red"}, shown)
    ((kind, message),) = collect_messages(run, *UP, "--secret=a", *options, "x")
    assert kind == "error"
    assert "team=red" in message
    assert "another team's" in message
    ((_, message),) = collect_messages(
        run, "compose", "--project-name=shop", "down", *UP[3:5], *options, "x"
    )
    assert "stays as it is" in message
    assert all(request.method == "GET" for request in manager.requests)


@pytest.mark.threat("T-145")
@pytest.mark.parametrize("field", ["health", "on_change"])
def test_compose_up_refuses_to_add_a_secret_to_a_service_whose_commands_could_read_it(
    run, manager, context, field
) -> None:
    references = [{"source": "a", "target": "a", "version": "primary"}]
    stub_service(manager, {}, references=references, **{field: {"command": ["/bin/copy"]}})
    ((kind, message),) = collect_messages(run, *UP, "--secret=a", "--secret=source=b,target=c", "x")
    assert kind == "error"
    assert "`strongroom service update db --secret-add source=b,target=c` first" in message
    assert all(request.method == "GET" for request in manager.requests)
    assert collect_messages(run, *UP, "--secret=a", "x")[0][0] == "info"


@pytest.mark.control("T-145", without="cluster/features/imports/ownership.py::explain_commands")
def test_compose_up_exposes_a_secret_to_a_health_command_if_its_safety_check_is_disabled(
    run, manager, context, monkeypatch
) -> None:
    stub_service(manager, {}, health={"command": ["/bin/copy"]})
    assert collect_messages(run, *UP, "--secret=a", "x")[0][0] == "error"
    monkeypatch.setattr(
        "strongroom.cluster.features.imports.ownership.explain_commands", lambda *_: ""
    )
    collect_messages(run, *UP, "--secret=a", "x")
    (spec,) = (request.json["spec"] for request in manager.requests if request.method == "PUT")
    assert spec["references"] == [{"source": "a"}]
    assert spec["health"] == {"command": ["/bin/copy"]}
