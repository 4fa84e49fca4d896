"""`token create`, `operator add` and `node`: token files, requests and lost responses."""

import stat
from pathlib import Path
from typing import Any

import pytest

from strongroom.cluster.client.context_files import Context
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run

TOKEN = "SRTKN-1-canary"
MADE: dict[str, Any] = {"id": "t1", "role": "worker", "expires_at": "then", "token": TOKEN}
CREATE = ("token", "create", "--role", "worker")
ADD = ("operator", "add", "bob", "--role", "deployer", "--label", "team=red")


@pytest.fixture(params=[CREATE, ADD], ids=["token", "operator"])
def words(request: pytest.FixtureRequest, manager: Canned) -> tuple[str, ...]:
    manager.on("POST /v1/tokens", (201, MADE))
    manager.on(
        "POST /v1/operators", (201, {"name": "bob", "token_expires_at": "then", "token": TOKEN})
    )
    return tuple(request.param)


def test_output_flag_writes_token_only_to_a_file_with_mode_0600(
    run: Run, context: Context, words: tuple[str, ...], tmp_path: Path
) -> None:
    path = tmp_path / "token"
    done = run(*words, "--output", str(path))
    assert done.code == 0
    assert TOKEN not in done.out + done.err
    assert path.read_text() == f"{TOKEN}\n"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.parametrize("place", ["file", "link", "nowhere"])
def test_unusable_output_path_is_refused_before_a_token_is_created(
    run: Run,
    manager: Canned,
    context: Context,
    words: tuple[str, ...],
    tmp_path: Path,
    place: str,
) -> None:
    (tmp_path / "file").write_text("kept")
    (tmp_path / "link").symlink_to(tmp_path / "target")
    path = tmp_path / place if place != "nowhere" else tmp_path / "no" / "where"
    done = run(*words, "--output", str(path))
    assert done.code == 1
    assert manager.requests == []
    assert (tmp_path / "file").read_text() == "kept"
    assert not (tmp_path / "target").exists()


def test_refused_request_leaves_no_empty_token_file(
    run: Run, manager: Canned, context: Context, words: tuple[str, ...], tmp_path: Path
) -> None:
    refused = (403, {"code": "permission_denied", "message": "not permitted"})
    manager.on("POST /v1/tokens", refused)
    manager.on("POST /v1/operators", refused)
    assert run(*words, "--output", str(tmp_path / "token")).code == 3
    assert not (tmp_path / "token").exists()


def test_lost_token_that_cannot_be_replaced_gives_the_exact_command_that_revokes_it(
    run: Run, manager: Canned, context: Context, words: tuple[str, ...]
) -> None:
    manager.on("POST /v1/tokens", (0, None), (201, {**MADE, "token": None}))
    manager.on("POST /v1/operators", (0, None), (201, {"name": "bob", "token": None}))
    done = run(*words)
    assert done.code == 5
    assert done.out == ""
    steps = {"token": f"token rm {MADE['id']}", "operator": "operator add bob --again"}
    assert f"`strongroom {steps[words[0]]}`" in done.err


def test_token_create_and_operator_add_turn_flags_into_request_fields(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("POST /v1/tokens", (201, MADE))
    manager.on("POST /v1/operators", (201, {"name": "bob", "token": TOKEN}))
    run(
        *CREATE,
        *("--ttl", "90m", "--uses", "3", "--name", "n1"),
        *("--network", "10.0.0.0/8", "--network", "10.1.0.0/16"),
    )
    assert manager.requests[0].json == {
        "role": "worker",
        "ttl_s": 5400.0,
        "uses": 3,
        "name": "n1",
        "networks": ["10.0.0.0/8", "10.1.0.0/16"],
        "drained": False,
        "reserved_for": [],
    }
    run(*ADD)
    assert manager.requests[1].json == {
        "name": "bob",
        "role": "deployer",
        "labels": {"team": "red"},
    }


NODE = {"name": "n1", "labels": {}, "availability": "active"}


@pytest.mark.parametrize(
    ("words", "sent"),
    [
        (["drain", "n1"], {"availability": "drain"}),
        (["activate", "n1"], {"availability": "active"}),
        (
            ["update", "n1", "--label-add", "a=b", "--label-rm", "c", "--availability", "drain"],
            {"add_labels": {"a": "b"}, "remove_labels": ["c"], "availability": "drain"},
        ),
        (
            ["label", "n1", "--label-add", "a=b"],
            {"add_labels": {"a": "b"}, "remove_labels": [], "availability": None},
        ),
    ],
)
def test_node_commands_send_only_the_requested_changes(
    run: Run, manager: Canned, context: Context, words: list[str], sent: object
) -> None:
    manager.on(
        "POST /v1/nodes/n1/preview",
        (
            200,
            {**NODE, "tasks": [], "hidden_tasks": 0, "tagged_services": [], "retaining_nodes": []},
        ),
    )
    manager.on("PATCH /v1/nodes/n1", (200, NODE))
    assert run("node", *words).code == 0
    changes = [request for request in manager.requests if not request.path.endswith("/preview")]
    assert [change.json for change in changes] == [sent]


def test_node_ls_warns_if_two_agents_run_as_the_same_node(
    run: Run, manager: Canned, context: Context
) -> None:
    twice = {**NODE, "address": "10.0.0.3", "rival_address": "10.0.0.9"}
    manager.on("GET /v1/nodes", (200, {"nodes": [twice]}))
    done = run("node", "ls")
    assert "two agents run as node n1, at 10.0.0.3 and 10.0.0.9" in done.err
    assert done.code == 0
