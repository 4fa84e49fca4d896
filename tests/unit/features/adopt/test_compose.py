"""`strongroom compose`: what docker compose reads, where things go wrong, and `--volume`."""

import json
from typing import Any

import pytest

from strongroom.cluster.client.context_files import Context
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run

UP = ("compose", "--project-name=shop", "up", "--service=db", "--node=n1", "--timeout=0")


def service(owner: str) -> dict[str, Any]:
    """Return a service as managers show it."""
    spec = {"labels": {"compose": owner}, "references": [], "replicas": None, "global": True}
    return {"name": "db", "spec": spec, "spec_number": 3}


def tasks(**task: object) -> tuple[int, Any]:
    """Return the answer with one task."""
    shown = {"node": "n1", "node_state": "ready", "spec_number": 3, "references": [], **task}
    return 200, {"tasks": [shown], "ended": [], "waiting": ""}


def told(run: Run, *words: str) -> list[tuple[str, str]]:
    """Return the messages of a call: each line is one."""
    messages = [json.loads(line) for line in run(*words).out.splitlines()]
    return [(one["type"], one["message"]) for one in messages]


def test_metadata_names_the_options_of_both_calls(run: Run) -> None:
    content = json.loads(run("compose", "metadata").out)
    required = [one["name"] for one in content["up"]["parameters"] if one["required"]]
    assert required == ["service"]
    assert {one["name"] for one in content["down"]["parameters"]} == {"service", "node", "label"}
    assert "stop" not in content


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (("--secret=a,b=c",), "does not understand a"),
        (("--service=No",), "service name is not valid"),
        (("--timeout=soon",), "time"),
        (("--label=x",), "KEY=VALUE"),
    ],
)
def test_a_bad_option_is_told_to_the_person(
    run: Run, context: Context, options: tuple[str, ...], reason: str
) -> None:
    ((kind, message),) = told(run, *UP, *options, "secrets")
    assert kind == "error"
    assert reason in message


def test_without_a_context_the_person_reads_how_to_get_one(run: Run) -> None:
    ((kind, message),) = told(run, *UP, "--secret=key", "secrets")
    assert kind == "error"
    assert "strongroom operator enrol" in message
    command = "service create db --secret key --constraint node.name==n1 --volume"
    assert command in message


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (tasks(node="n2"), "the service is on n2; is n1 this machine's name"),
        (tasks(node_state="down"), "the node is down; is strongroom-agent running?"),
        (tasks(spec_number=2, error="no room"), "no room"),
        (tasks(error="no room", files_error="no room"), "no room"),
        (tasks(references=[{"version_desired": 2, "version_mounted": 1}]), "service ps"),
        (tasks(references=[{"version_desired": None, "version_mounted": None}]), "service ps"),
        ((200, {"tasks": [], "waiting": "no node satisfies x"}), "no node satisfies x"),
    ],
)
def test_files_that_do_not_come_are_explained(
    run: Run, manager: Canned, context: Context, answer: tuple[int, Any], reason: str
) -> None:
    manager.on("GET /v1/services", (200, {"services": [service("other@n1")]}))
    manager.on("GET /v1/services/db/tasks", answer)
    ((kind, message),) = told(run, *UP, "secrets")
    assert kind == "error"
    assert "the files of db are not on n1 after 0 s" in message
    assert reason in message


def test_an_update_keeps_what_operators_set(run: Run, manager: Canned, context: Context) -> None:
    manager.on("GET /v1/services", (200, {"services": [service("shop@n1")]}))
    manager.on("GET /v1/secrets/a", (200, {}))
    manager.on("GET /v1/secrets/b", (200, {}))
    manager.on("PUT /v1/services/db", (200, {"spec_number": 3, "unchanged": True}))
    manager.on("GET /v1/services/db/tasks", tasks())
    assert told(run, *UP, "--secret=b", "--secret=a", "x") == [
        ("info", "the files of db are on n1")
    ]
    (update,) = (one.json for one in manager.asked if one.method == "PUT")
    assert update["spec"] == {
        "name": "db",
        "global": True,
        "references": [{"source": "a"}, {"source": "b"}],
        "constraints": ["node.name==n1"],
        "labels": {"compose": "shop@n1"},
    }


def test_nothing_is_created_for_a_node_that_is_not_there(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("GET /v1/services", (200, {"services": []}))
    manager.on("GET /v1/secrets/a", (200, {}))
    ((kind, message),) = told(run, *UP, "--secret=a", "x")
    assert kind == "error"
    assert "there is no node n1: add `node`" in message
    assert all(one.method == "GET" for one in manager.asked)


@pytest.mark.parametrize(
    ("owner", "advice"),
    [
        ("shop@n2", "on n2: choose another name, or run `strongroom service rm db`"),
        ("other@n1", "was not created by this project: choose another name, or leave out"),
    ],
)
def test_a_service_of_others_is_left_alone(
    run: Run, manager: Canned, context: Context, owner: str, advice: str
) -> None:
    manager.on("GET /v1/services", (200, {"services": [{**service(owner), "tasks_running": 1}]}))
    ((kind, message),) = told(run, *UP, "--secret=a", "x")
    assert kind == "error"
    assert advice in message
    ((kind, message),) = told(run, "compose", "--project-name=shop", "down", *UP[3:5], "x")
    assert kind == "info"
    assert "stays as it is" in message
    assert ("`strongroom service rm db` removes it" in message) == (owner == "shop@n2")
    assert all(one.method == "GET" for one in manager.asked)


def test_service_create_for_a_volume_names_what_is_missing_and_what_to_write(
    run: Run, manager: Canned, context: Context
) -> None:
    create = ("service", "create", "db", "--secret", "a", "--secret", "b", "--volume", "--detach")
    manager.on("GET /v1/secrets/a", (200, {}))
    done = run(*create)
    assert done.code == 1
    assert "run `strongroom secret create b FILE`" in done.err
    assert all(one.method == "GET" for one in manager.asked)
    manager.on("GET /v1/secrets/b", (200, {}))
    manager.on("POST /v1/services", (201, {"name": "db", "spec_number": 1, "rollout": "r"}))
    manager.on("GET /v1/services/db/tasks", tasks())
    done = run(*create)
    assert done.out == (
        "service db is stored; not waiting for nodes\n"
        "on n1, a compose file gives them to a container:\n"
        "services:\n"
        "  db:\n"
        '    volumes: ["db-secrets:/run/secrets"]\n'
        "volumes:\n"
        "  db-secrets: {driver: strongroom, driver_opts: {service: db}}\n"
    )


def existing(manager, labels, shown=None, **spec):
    """Let the manager have a service with this project's label, and more."""
    found = service("shop@n1")
    found["spec"] |= {"labels": {"compose": "shop@n1", **labels}, **spec}
    manager.on("GET /v1/services", (200, {"services": [found]}))
    manager.on("GET /v1/services/db", (200, {**found, **(shown or {})}))
    manager.on("GET /v1/services/db/tasks", tasks())
    manager.on("PUT /v1/services/db", (200, {"spec_number": 3}))
    for name in ("a", "b"):
        manager.on(f"GET /v1/secrets/{name}", (200, {}))


@pytest.mark.threat("T-145")
@pytest.mark.parametrize(
    ("options", "shown"),
    [((), {"owner_labels": ["team"]}), ((), {}), (("--label=team=blue",), {"owner_labels": []})],
    ids=["not given", "older manager", "another value"],
)
def test_the_providers_label_is_not_ownership(run, manager, context, options, shown) -> None:
    existing(manager, {"team": "red"}, shown)
    ((kind, message),) = told(run, *UP, "--secret=a", *options, "x")
    assert kind == "error"
    assert "team=red" in message
    assert "another team's" in message
    ((_, message),) = told(run, "compose", "--project-name=shop", "down", *UP[3:5], *options, "x")
    assert "stays as it is" in message
    assert all(one.method == "GET" for one in manager.asked)


def test_a_service_that_is_only_waited_for_has_the_given_labels(run, manager, context) -> None:
    existing(manager, {"compose": "", "team": "red"})
    assert told(run, *UP, "--label=team=blue", "x")[0][0] == "error"
    assert told(run, *UP, "--label=team=red", "x") == [("info", "the files of db are on n1")]


def test_a_label_that_gives_no_rights_is_replaced(run, manager, context) -> None:
    existing(manager, {"team": "blue", "note": "x"}, {"owner_labels": ["team"]})
    assert told(run, *UP, "--secret=a", "--label=team=blue", "x")[0][1] == "service db updated"


@pytest.mark.threat("T-145")
@pytest.mark.parametrize("field", ["health", "on_change"])
def test_commands_of_a_service_get_no_further_secret(run, manager, context, field) -> None:
    references = [{"source": "a", "target": "a", "version": "primary"}]
    existing(manager, {}, references=references, **{field: {"command": ["/bin/copy"]}})
    ((kind, message),) = told(run, *UP, "--secret=a", "--secret=source=b,target=c", "x")
    assert kind == "error"
    assert "`strongroom service update db --secret-add source=b,target=c` first" in message
    assert all(one.method == "GET" for one in manager.asked)
    assert told(run, *UP, "--secret=a", "x")[0][0] == "info"


@pytest.mark.control("T-145", without="cluster/features/imports/ownership.py::explain_commands")
def test_without_the_check_a_command_gets_the_secret(run, manager, context, monkeypatch) -> None:
    existing(manager, {}, health={"command": ["/bin/copy"]})
    assert told(run, *UP, "--secret=a", "x")[0][0] == "error"
    monkeypatch.setattr(
        "strongroom.cluster.features.imports.ownership.explain_commands", lambda *_: ""
    )
    told(run, *UP, "--secret=a", "x")
    (spec,) = (one.json["spec"] for one in manager.asked if one.method == "PUT")
    assert spec["references"] == [{"source": "a"}]
    assert spec["health"] == {"command": ["/bin/copy"]}
