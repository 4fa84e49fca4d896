"""Tests that list commands fetch every page of a paginated response."""

import json
from collections.abc import Callable
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from strongroom.cluster.client.context_files import Context
from tests.unit.cli.canned import Canned, ReceivedRequest, Reply
from tests.unit.cli.fixtures import Run

LISTS = [("secret", "secrets"), ("config", "configs"), ("node", "nodes"), ("service", "services")]
BRIEF = "&primary_only=true&brief=true"
SPEC: dict[str, object] = {"references": [], "replicas": 1, "global": False}
FIELDS = {
    "secrets": {"versions": [], "used_by": []},
    "configs": {"used_by": []},
    "services": {"spec": SPEC},
}


def build_paginator(key: str, count: int, most: int = 1_000) -> Callable[[ReceivedRequest], Reply]:
    """Return a fake manager's handler for a paginated list of `count` entries. Each response has up
    to `most` entries in the JSON field `key`.
    """
    entries = [{"name": f"n{number:05}", **FIELDS.get(key, {})} for number in range(count)]

    def respond(request: ReceivedRequest) -> Reply:
        query = {name: found[0] for name, found in parse_qs(urlsplit(request.path).query).items()}
        left = [entry for entry in entries if str(entry["name"]) > query.get("after", "")]
        shown: list[dict[str, Any]] = left[: min(int(query["limit"]), most)]
        return 200, {key: shown, "next": shown[-1]["name"] if len(left) > len(shown) else None}

    return respond


@pytest.mark.parametrize(("noun", "key"), LISTS)
@pytest.mark.parametrize(("count", "requests"), [(0, 1), (1_000, 1), (1_001, 2)])
def test_ls_joins_all_pages_into_one_list(
    run: Run, manager: Canned, context: Context, noun: str, key: str, count: int, requests: int
) -> None:
    manager.on(f"GET /v1/{key}", build_paginator(key, count))
    expected = [f"n{number:05}" for number in range(count)]
    assert run(noun, "ls", "-q").out.splitlines() == expected
    assert len(manager.requests) == requests
    shown = json.loads(run(noun, "ls", "--format", "json").out)
    assert [entry["name"] for entry in shown] == expected
    lines = run(noun, "ls").out.splitlines()
    assert [line.split()[0] for line in lines] == ["NAME", *expected]


@pytest.mark.parametrize(("noun", "key"), LISTS[:2])
def test_ls_sends_its_filter_and_a_request_id_with_every_page(run, manager, context, noun, key):
    manager.on(f"GET /v1/{key}", build_paginator(key, 1_500))
    assert run(noun, "ls", "--filter", "label=team=red", "-q").out == ""
    assert [request.path.replace(BRIEF, "") for request in manager.requests] == [
        f"/v1/{key}?label=team%3Dred&limit=1000",
        f"/v1/{key}?label=team%3Dred&limit=1000&after=n00999",
    ]
    assert all("strongroom-request-id" in request.headers for request in manager.requests)


def test_secret_prune_all_processes_every_page_of_the_secret_list(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("GET /v1/secrets", build_paginator("secrets", 5, most=2))
    for number in range(5):
        response = {"name": f"n{number:05}", "destroyed": [], "kept": []}
        manager.on(f"POST /v1/secrets/n{number:05}/prune", (200, response))
    done = run("secret", "prune", "--all", "--format", "json")
    assert done.code == 0
    assert len(json.loads(done.out)) == 5


@pytest.mark.parametrize("again", ["n1", "n0", "", 7, ["n2"]])
def test_ls_fails_if_the_page_cursor_is_invalid_or_does_not_advance(
    run: Run, manager: Canned, context: Context, again: object
) -> None:
    manager.follows_declarations = False
    first = {"nodes": [{"name": "n1"}], "next": "n1"}
    manager.on("GET /v1/nodes", (200, first), (200, {**first, "next": again}))
    done = run("node", "ls")
    assert done.code == 1
    assert done.out == ""
    assert len(manager.requests) == 2
    assert done.err.startswith("strongroom: error: the ")


def test_secret_ls_fetches_old_versions_only_for_json(run: Run, manager: Canned, context: Context):
    manager.on("GET /v1/secrets", build_paginator("secrets", 1))
    for flags in ((), ("-q",), ("--format", "json")):
        run("secret", "ls", *flags)
    paths = [sent.path for sent in manager.requests if sent.path.startswith("/v1/secrets")]
    assert [BRIEF[1:] in path for path in paths] == [True, True, False]
