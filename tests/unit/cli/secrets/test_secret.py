"""Tests the requests of `strongroom secret`, and its output for unusual responses."""

from pathlib import Path

import pytest

from strongroom.cluster.client.context_files import Context
from tests.unit.cli.canned import Canned
from tests.unit.cli.canned_services import DONE
from tests.unit.cli.fixtures import Run

VALUE = b"\x00canary-4711\xff\n\r\x00"
PROGRESS = {
    **DONE,
    "reached": 12,
    "total": 12,
    "nodes_reached": 12,
    "nodes": 12,
    "elapsed_s": 0.041,
}


def stub_rotation(manager: Canned, *progress: dict[str, object]) -> None:
    manager.on("POST /v1/secrets/db/versions", (201, {"name": "db", "version": 3, "rollout": "r1"}))
    manager.on("GET /v1/rollouts/r1", *((200, response) for response in progress))


@pytest.mark.parametrize("source", ["file", "-", "stdin"])
def test_secret_create_sends_the_value_unchanged(
    run: Run, manager: Canned, context: Context, tmp_path: Path, source: str
) -> None:
    manager.on("POST /v1/secrets", (201, {"id": "x", "name": "db", "version": 1}))
    (tmp_path / "value").write_bytes(VALUE)
    words = {"file": [str(tmp_path / "value")], "-": ["-"], "stdin": []}[source]
    stdin = b"" if source == "file" else VALUE
    done = run("secret", "create", "db", *words, "--label", "team=red", stdin=stdin)
    assert done.code == 0
    assert done.out == "secret db created, version 1\n"
    assert done.err == ""
    request = manager.get_only_request()
    assert request.body == VALUE
    assert request.path == "/v1/secrets?name=db&label=team%3Dred"
    assert request.headers["content-type"] == "application/octet-stream"
    assert len(request.headers["strongroom-request-id"]) == 26


@pytest.mark.parametrize(("size", "code"), [(0, 1), (1, 0), (511_999, 0), (512_000, 1)])
def test_secret_create_accepts_only_1_to_511999_bytes(
    run: Run, manager: Canned, context: Context, size: int, code: int
) -> None:
    manager.on("POST /v1/secrets", (201, {"id": "x", "name": "db", "version": 1}))
    done = run("secret", "create", "db", stdin=bytes(size))
    assert done.code == code
    assert len(manager.requests) == (code == 0)


def test_error_does_not_echo_a_secret_value_given_as_an_argument(
    run: Run, context: Context
) -> None:
    done = run("secret", "create", "db", "canary-4711")
    assert done.code == 1
    assert "canary" not in done.out + done.err
    assert "cannot be read" in done.err
    done = run("secret", "create", "db", "file", "canary-4711")
    assert done.code == 2
    assert "canary" not in done.err
    done = run("secret", "create", "db", "--value=canary-4711")
    assert done.code == 2
    assert "canary" not in done.err


def test_secret_rotate_polls_until_the_rollout_is_done(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_rotation(manager, {**PROGRESS, "done": False, "reached": 3}, PROGRESS)
    done = run("secret", "rotate", "db", stdin=VALUE)
    assert done.code == 0
    assert done.out == "version 3 on 12 of 12 nodes in 41 ms\n"
    assert done.err == ""
    assert manager.requests[0].body == VALUE
    assert [request.path.partition("=")[0] for request in manager.requests[1:]] == [
        "/v1/rollouts/r1?wait",
        "/v1/rollouts/r1?wait",
    ]


def test_secret_rotate_lists_nodes_without_the_new_version_when_it_times_out(
    run: Run, manager: Canned, context: Context
) -> None:
    targets = [
        {"node": "n1", "service": "web", "state": "done", "error": ""},
        {"node": "n2", "service": "web", "state": "pending", "error": ""},
        {"node": "n3", "service": "web", "state": "failed", "error": "no space\x1b[2J"},
    ]
    counts = {"total": 3, "nodes": 3, "nodes_down": ["n2"]}
    stub_rotation(
        manager, {**DONE, **counts, "state": "running", "done": False, "targets": targets}
    )
    done = run("secret", "rotate", "db", "--timeout", "50ms", stdin=VALUE)
    assert done.code == 4
    assert done.out == ""
    assert done.err == (
        "strongroom: error: version 3 on 1 of 3 nodes after 0.05 s; missing: n2 (service web), "
        "n3 (service web): no space\\x1b[2J; down: n2; the change stays and continues, "
        "see `strongroom rollout inspect r1` and `strongroom node ls`\n"
    )


def test_secret_rotate_fails_if_a_later_change_supersedes_its_rollout(
    run: Run, manager: Canned, context: Context
):
    stub_rotation(manager, {**PROGRESS, "reached": 2, "superseded_by": "r2"})
    done = run("secret", "rotate", "db", stdin=VALUE)
    assert done.code == 1
    assert "superseded" in done.err


def test_secret_label_command_turns_flags_into_request_fields(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("PATCH /v1/secrets/db/labels", (200, {"name": "db", "labels": {}}))
    assert run("secret", "label", "db", "--add", "a=b", "--remove", "c").code == 0
    assert manager.get_only_request().json == {
        "add": {"a": "b"},
        "remove": ["c"],
        "keep_services": False,
    }
    assert run("secret", "label", "db", "--remove", "c", "--keep-services").code == 0
    assert manager.requests.pop().json["keep_services"] is True


def test_secret_rm_says_which_secret_could_not_be_removed(run, manager, context):
    manager.on("DELETE /v1/secrets/db", (200, {"name": "db"}))
    in_use = {"code": "secret_in_use", "message": "web refers to it"}
    manager.on("DELETE /v1/secrets/other", (409, in_use))
    done = run("secret", "rm", "db", "other")
    assert done.code == 1
    assert done.out == "secret db removed\n"
    assert done.err.startswith("strongroom: error: other: web refers to it (request ")
    assert done.err.count("\n") == 1


def test_secret_name_with_path_traversal_is_refused_before_any_request(
    run: Run, manager: Canned, context: Context
) -> None:
    assert run("secret", "inspect", "../services/web").code == 1
    assert manager.requests == []


def test_secret_ls_shows_a_dash_if_the_response_has_no_primary_version(run, manager, context):
    manager.on(
        "GET /v1/secrets", (200, {"secrets": [{"name": "db", "versions": [], "used_by": []}]})
    )
    assert run("secret", "ls").out.splitlines()[1].split()[:2] == ["db", "-"]
