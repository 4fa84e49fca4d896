"""`strongroom secret` with values that the manager makes, as transcripts."""

import json
from pathlib import Path

import pytest

from strongroom.cluster.client.context_files import Context
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run

STARTED = {"name": "db", "operation": "o1", "step": "generate", "queued": False}


def seen(**fields: object) -> dict[str, object]:
    rotation = {
        "operation": "o1",
        "step": "retire",
        "settled": True,
        "version": 2,
        "previous": 1,
        "hook": "",
        "error": "",
        **fields,
    }
    return {"schedule": None, "rotation": rotation}


def rotating(manager: Canned, *progress: dict[str, object]) -> None:
    manager.on("POST /v1/secrets/db/rotation", (202, STARTED))
    manager.on("GET /v1/secrets/db/rotation", *((200, one) for one in progress))


def test_create_asks_for_a_value_and_sends_none(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("POST /v1/secrets/db/generated", (201, {"name": "db", "version": 1}))
    flags = ("--generate", "hex", "--length", "64", "--label", "team=red", "--keep", "2")
    done = run("secret", "create", "db", *flags)
    assert done.code == 0
    assert done.out == "secret db created, version 1\n"
    assert done.err == ""
    assert manager.only().json == {
        "generator": "hex",
        "length": 64,
        "labels": {"team": "red"},
        "terms": {"keep": 2},
    }


def test_create_generates_a_password_unless_told_otherwise(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("POST /v1/secrets/db/generated", (201, {"name": "db", "version": 1}))
    assert run("secret", "create", "db", "--generate").code == 0
    assert manager.only().json["generator"] == "password"


@pytest.mark.parametrize("kind", ["rsa", "ed25519", "ssh-ed25519"])
def test_a_generated_key_gets_a_hint_on_its_mode(run, manager, context, kind):
    manager.on("POST /v1/secrets/db/generated", (201, {"name": "db", "version": 1}))
    done = run("secret", "create", "db", "--generate", kind)
    assert done.out == "secret db created, version 1\n"
    assert "--secret source=db,mode=0400" in done.err
    assert run("secret", "create", "db", "--generate", kind, "-q").err == ""


def test_a_format_is_sent_as_it_is(run: Run, manager: Canned, context: Context) -> None:
    manager.on("POST /v1/secrets/db/generated", (201, {"name": "db", "version": 1}))
    text = '{"user": "web_{a:8}", "password": "{b:32}"}'
    assert run("secret", "create", "db", "--generate", text).code == 0
    assert manager.only().json["generator"] == text


def test_create_with_a_schedule_sets_it(run: Run, manager: Canned, context: Context) -> None:
    manager.on("POST /v1/secrets", (201, {"name": "db", "version": 1}))
    manager.on("PUT /v1/secrets/db/schedule", (200, {"name": "db"}))
    flags = ("--generate", "password", "--rotate-every", "30d", "--hook", "party")
    done = run("secret", "create", "db", "-", *flags, stdin=b"known")
    assert done.code == 0
    assert manager.asked[2].json == {
        "every_s": 2_592_000.0,
        "hook": "party",
        "generator": "password",
    }


def test_create_with_a_hook_and_no_value_rotates_at_once(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("POST /v1/secrets/db/generated", (201, {"name": "db", "version": 1}))
    manager.on("PUT /v1/secrets/db/schedule", (200, {"name": "db"}))
    rotating(manager, seen(hook="party", login={"checked": True}))
    done = run("secret", "create", "db", "--generate", "password", "--hook", "party")
    assert done.code == 0
    assert done.out.endswith("version 2 is primary, and a login with it succeeded\n")
    assert manager.asked[3].json == {}


def test_what_a_command_did_is_one_json_object(run: Run, manager: Canned, context: Context) -> None:
    manager.on("POST /v1/secrets/db/generated", (201, {"name": "db", "version": 1}))
    manager.on("PUT /v1/secrets/db/schedule", (200, {"name": "db", "schedule": {}}))
    rotating(manager, seen(hook="party"))
    flags = ("--generate", "hex", "--hook", "party", "--format", "json")
    done = run("secret", "create", "db", *flags)
    assert json.loads(done.out)["rotation"]["version"] == 2


def test_refused_schedule_says_what_stands(run: Run, manager: Canned, context: Context) -> None:
    manager.on("POST /v1/secrets", (201, {"name": "db", "version": 1}))
    refusal = {"code": "invalid_request", "message": "there is no hook 'x'", "retryable": False}
    manager.on("PUT /v1/secrets/db/schedule", (400, refusal))
    done = run("secret", "create", "db", "-", "--generate", "hex", "--hook", "x", stdin=b"v")
    assert done.code == 1
    assert "was created, but its schedule was refused: there is no hook 'x'" in done.err


@pytest.mark.parametrize(
    "flags",
    [
        ("--rotate-every", "1d"),
        ("--hook", "party"),
        ("--length", "64"),
        ("--generate", "dice"),
        ("--generate", "hex", "FILE"),
        ("--rotate-every", "daily", "--generate", "hex"),
    ],
)
def test_contradictions_are_told_before_anything_is_sent(
    run: Run, manager: Canned, context: Context, tmp_path: Path, flags: tuple[str, ...]
) -> None:
    (tmp_path / "value").write_bytes(b"v")
    words = [str(tmp_path / "value") if flag == "FILE" else flag for flag in flags]
    done = run("secret", "create", "db", *words, stdin=b"v")
    assert done.code == 2
    assert manager.asked == []


def test_rotate_waits_until_the_new_version_is_in_place(
    run: Run, manager: Canned, context: Context
) -> None:
    rotating(manager, seen(step="prepare", settled=False, version=None), seen(step="done"))
    done = run("secret", "rotate", "db", "--generate")
    assert done.code == 0
    assert done.out == "version 2 is primary\n"
    assert manager.asked[0].json == {}


def test_rotate_by_a_kind_of_its_own(run: Run, manager: Canned, context: Context) -> None:
    rotating(manager, seen(step="done"))
    done = run("secret", "rotate", "db", "--generate", "rsa", "--length", "4096")
    assert done.code == 0
    assert manager.asked[0].json == {"generator": "rsa", "length": 4096}


def test_rotate_that_queues_waits_for_the_next(run: Run, manager: Canned, context: Context) -> None:
    rotating(manager, seen(), seen(operation="o2", version=3, step="done"))
    manager.on("POST /v1/secrets/db/rotation", (202, {**STARTED, "queued": True}))
    done = run("secret", "rotate", "db", "--generate")
    assert done.out == "version 3 is primary\n"


@pytest.mark.parametrize("own", [None, "o2"], ids=["older manager", "with its own id"])
def test_queued_rotation_is_no_success(
    run: Run, manager: Canned, context: Context, own: str | None
) -> None:
    rotating(manager, seen(operation=own, step="queued", settled=False) if own else seen())
    queued = {**STARTED, "step": "retire", "queued": True, "requested_operation": own}
    manager.on("POST /v1/secrets/db/rotation", (202, queued))
    done = run("secret", "rotate", "db", "--generate", "--timeout", "0")
    assert done.code == 4
    assert done.out == ""
    first, last = done.err.splitlines()
    assert "is queued behind the overlap" in first
    assert "--overlap 0s" in first
    assert "still queued" in last


def test_later_rotation_is_not_reported_as_the_requested_one(
    run: Run, manager: Canned, context: Context
) -> None:
    rotating(manager, seen(operation="o2", version=3, step="done"))
    done = run("secret", "rotate", "db", "--generate")
    assert done.code == 1
    assert done.out == ""


def test_overlap_and_failure_action_are_sent(run: Run, manager: Canned, context: Context) -> None:
    rotating(manager, seen(step="done"))
    run("secret", "rotate", "db", "--generate", "--overlap", "0s", "--on-failure", "continue")
    assert manager.asked[0].json == {"overlap_s": 0.0, "on_failure": "continue"}


@pytest.mark.parametrize(
    ("urgent", "state", "code"), [(True, "failing", 4), (True, "pinned", 0), (False, "failing", 0)]
)
def test_version_that_is_not_revoked_is_named(
    run: Run, manager: Canned, context: Context, urgent: bool, state: str, code: int
) -> None:
    owed = [{"version": 1, "state": state, "reason": "why"}]
    rotating(manager, {**seen(hook="party"), "revocations": owed})
    manager.on("POST /v1/secrets/db/rotation", (202, {**STARTED, "urgent": urgent}))
    done = run("secret", "rotate", "db", "--generate", "--timeout", "0")
    assert done.code == code
    assert "version 1 must still be revoked: why" in done.err


def test_rotation_says_what_was_not_checked_and_what_else_gets_in(
    run: Run, manager: Canned, context: Context
) -> None:
    unchecked = {"checked": False, "reason": "no TLS"}
    rotation = seen(hook="db", login=unchecked, started_at="2027-01-02")
    revoked = [
        {"version": 0, "at": "2027-01-01", "checked": True},
        {"version": 1, "at": "2027-01-03", "open_sessions": 2, **unchecked},
    ]
    rotating(
        manager,
        {**rotation, "revocations": [{"version": 1, "state": "due"}]},
        {**rotation, "revoked": revoked, "other_passwords": ["one more"]},
    )
    done = run("secret", "rotate", "db", "--generate")
    assert done.out == (
        "version 2 is primary, and hook db confirmed it; login not "
        "checked: no TLS\nversion 1 is revoked; login not checked: no TLS\n"
    )
    assert "logged in with version 1: 2" in done.err
    assert "accepts other passwords: one more" in done.err


def test_failed_rotation_is_told(run: Run, manager: Canned, context: Context) -> None:
    error = "prepare: the hook ended with exit status 1"
    rotating(manager, seen(step="failed", error=error))
    done = run("secret", "rotate", "db", "--generate")
    assert done.code == 1
    assert done.err == (
        f"strongroom: error: the rotation of db failed: {error}; version 1 was not replaced, "
        "see `strongroom secret rotation db`\n"
    )


def test_rotation_that_takes_long_goes_on(run: Run, manager: Canned, context: Context) -> None:
    error = "confirm: the hook did not end within 30 s; it was killed"
    rotating(manager, seen(step="confirm", settled=False, error=error))
    done = run("secret", "rotate", "db", "--generate", "--timeout", "0")
    assert done.code == 4
    assert "step confirm" in done.err
    assert error in done.err


@pytest.mark.parametrize("flags", [("--canary", "1"), ("--expires", "30d"), ("FILE",)])
def test_rotate_to_a_generated_value_takes_no_file_expiry_or_groups(
    run: Run, manager: Canned, context: Context, flags: tuple[str, ...]
) -> None:
    done = run("secret", "rotate", "db", *flags, "--generate")
    assert done.code == 2
    assert manager.asked == []


def test_detached_rotation_is_not_waited_for(run: Run, manager: Canned, context: Context) -> None:
    rotating(manager, seen())
    done = run("secret", "rotate", "db", "--generate", "--detach")
    said = "the rotation of db has started; see `strongroom secret rotation db`\n"
    assert done.code == 0
    assert done.out == said
    assert len(manager.asked) == 1


def test_give_up(run: Run, manager: Canned, context: Context) -> None:
    manager.on("DELETE /v1/secrets/db/rotation", (200, STARTED))
    done = run("secret", "rotate", "db", "--give-up")
    assert done.code == 0
    assert "is being taken back" in done.out


@pytest.mark.parametrize(
    ("flags", "request_line", "body"),
    [
        (
            ("--rotate-every", "24h", "--generate", "hex"),
            "PUT /v1/secrets/db/schedule",
            {"every_s": 86_400.0, "generator": "hex"},
        ),
        (("--no-hook",), "PUT /v1/secrets/db/schedule", {"hook": ""}),
        (("--length", "64"), "PUT /v1/secrets/db/schedule", {"length": 64}),
        (("--no-rotate-every",), "DELETE /v1/secrets/db/schedule", None),
        (("--keep", "3"), "PATCH /v1/secrets/db", {"keep": 3}),
    ],
)
def test_update_sends_what_was_said(
    run: Run,
    manager: Canned,
    context: Context,
    flags: tuple[str, ...],
    request_line: str,
    body: dict[str, object] | None,
) -> None:
    manager.on(request_line, (200, {"name": "db"}))
    done = run("secret", "update", "db", *flags)
    assert done.code == 0
    assert done.out == "secret db updated\n"
    asked = manager.only()
    assert f"{asked.method} {asked.path}" == request_line
    assert body is None or asked.json == body


def test_update_of_both_sends_both(run: Run, manager: Canned, context: Context) -> None:
    for request_line in ("PUT /v1/secrets/db/schedule", "PATCH /v1/secrets/db"):
        manager.on(request_line, (200, {"name": "db"}))
    run("secret", "update", "db", "--rotate-every", "1d", "--generate", "hex", "--keep", "3")
    assert [asked.method for asked in manager.asked] == ["POST", "PATCH", "PUT"]


def test_an_overlap_that_fits_only_the_new_schedule_follows_it(
    run: Run, manager: Canned, context: Context
) -> None:
    refused = (409, {"code": "conflict", "message": "an overlap must be shorter"})
    manager.on("PATCH /v1/secrets/db", refused, (200, {"name": "db"}))
    manager.on("PUT /v1/secrets/db/schedule", (200, {"name": "db"}))
    done = run("secret", "update", "db", "--rotate-every", "9d", "--overlap", "2d")
    assert done.code == 0
    assert [asked.method for asked in manager.asked] == ["POST", "PATCH", "PUT", "PATCH"]
    manager.on("PATCH /v1/secrets/db", refused)
    assert run("secret", "update", "db", "--overlap", "2d").code == 1


@pytest.mark.parametrize(
    ("state", "code", "told"),
    [("paused", 6, "rollout resume r1"), ("rolled_back", 6, "x on n1: exit status 1")],
)
def test_a_rollout_that_stopped_tells_why_and_what_to_do(
    run: Run, manager: Canned, context: Context, state: str, code: int, told: str
) -> None:
    step = "confirm" if state == "paused" else "failed"
    rotating(manager, seen(step=step, settled=state != "paused", rollout="r1"))
    stopped = {"state": state, "policy": {"canary": 1}, "done": True, "reached": 0, "total": 2}
    why = {"reason": "x on n1: exit status 1", "can_go_back": True, "targets": []}
    manager.on("GET /v1/rollouts/r1", (200, {**stopped, **why}))
    done = run("secret", "rotate", "db", "--generate", "--timeout", "0")
    assert done.code == code
    assert told in done.err


def test_a_hook_that_fails_after_the_rollout_is_no_success(
    run: Run, manager: Canned, context: Context
) -> None:
    why = "confirm: the hook ended with exit status 1"
    rotating(manager, seen(step="failed", rollout="r1", hook="party", error=why))
    manager.on("GET /v1/rollouts/r1", (200, {"state": "finished", "policy": {"canary": 1}}))
    done = run("secret", "rotate", "db", "--generate")
    assert done.code == 1
    assert why in done.err


def test_listing_warns_of_a_rotation_that_fails(
    run: Run, manager: Canned, context: Context
) -> None:
    failing = {"failing": True, "error": "prepare: the hook ended with exit status 1"}
    row = {"name": "db", "versions": [], "rotation": failing}
    manager.on("GET /v1/secrets", (200, {"secrets": [row]}))
    done = run("secret", "ls")
    assert "the rotation of secret db fails: prepare: the hook ended" in done.err


def test_hooks_are_listed(run: Run, manager: Canned, context: Context) -> None:
    hooks = [{"name": "party", "kind": "program", "problem": ""}]
    manager.on("GET /v1/hooks", (200, {"hooks": hooks}))
    done = run("hook", "ls")
    assert done.out.split() == ["NAME", "KIND", "PROBLEM", "party", "program", "-"]


def test_hook_is_named_when_the_timer_ends(run: Run, manager: Canned, context: Context) -> None:
    kept = {"every_s": 0.0, "generator": "hex", "length": 64, "hook": "party", "next_at": None}
    manager.on("DELETE /v1/secrets/db/schedule", (200, {"name": "db", "schedule": kept}))
    done = run("secret", "update", "db", "--no-rotate-every")
    told = "secret db updated; rotations still call hook party (remove it with --no-hook)\n"
    assert done.code == 0
    assert done.out == told


def test_hook_ends_with_the_timer_if_that_is_said(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("DELETE /v1/secrets/db/schedule", (200, {"name": "db", "schedule": None}))
    done = run("secret", "update", "db", "--no-rotate-every", "--no-hook")
    assert done.code == 0
    assert done.out == "secret db updated\n"
    assert manager.only().path == "/v1/secrets/db/schedule?hook=true"


def test_rotation_by_hand_says_that_the_hook_knows_nothing_of_it(
    run: Run, manager: Canned, context: Context
) -> None:
    answer = {"name": "db", "version": 2, "rollout": "r1", "hook_not_called": "party"}
    manager.on("POST /v1/secrets/db/versions", (200, answer))
    done = run("secret", "rotate", "db", "--detach", stdin=b"v")
    assert done.code == 0
    assert "hook party was not called: check that the third party accepts this version" in done.err


def test_removal_names_the_versions_that_were_not_revoked(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("DELETE /v1/secrets/db", (200, {"name": "db", "not_revoked": [1, 2]}))
    done = run("secret", "rm", "db")
    assert done.code == 0
    assert done.out == "secret db removed\n"
    assert "version 1,2 of secret db was not revoked by its hook" in done.err


def managers(*addresses: str) -> tuple[int, dict[str, object]]:
    rows = [{"name": f"m{n}", "api_address": one} for n, one in enumerate(addresses, 1)]
    return 200, {"managers": rows}


def test_hook_is_tested(run: Run, manager: Canned, context: Context) -> None:
    """Also where the only manager has another address for the other machines."""
    manager.on("GET /v1/status", managers("192.0.2.1:1"))
    manager.on("POST /v1/hooks/party/test", (200, {"name": "party", "problem": ""}))
    done = run("hook", "test", "party", "--secret", "db")
    assert done.code == 0
    assert done.out == "hook party works on manager m1; no credential changed\n"
    assert manager.asked[-1].path == "/v1/hooks/party/test?secret=db"


def test_hook_is_tested_on_every_manager(run: Run, manager: Canned, context: Context) -> None:
    """Any of them may rotate."""
    manager.on("GET /v1/status", managers(manager.endpoint, manager.endpoint, "127.0.0.1:1"))
    answers = [(200, {"problem": ""}), (200, {"problem": "there is no role web"})]
    manager.on("POST /v1/hooks/party/test", *answers)
    done = run("hook", "test", "party")
    assert done.code == 1
    assert done.out == ""
    assert "manager m1" not in done.err
    assert "hook party does not work on manager m2: there is no role web" in done.err
    assert "hook party does not work on manager m3: not tested: no manager answers" in done.err


def test_test_of_a_hook_names_the_right_that_is_missing(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("GET /v1/status", managers(manager.endpoint))
    refused = {"code": "permission_denied", "message": "role deployer may not do hook.use"}
    manager.on("POST /v1/hooks/party/test", (403, refused))
    done = run("hook", "test", "party")
    assert done.code == 3
    assert done.out == ""
    assert "may not do hook.use" in done.err


def test_older_manager_cannot_test_a_hook(run: Run, manager: Canned, context: Context) -> None:
    manager.on("GET /v1/status", managers(manager.endpoint))
    done = run("hook", "test", "party")
    assert done.code == 1
    assert "on manager m1: it runs an earlier release, which cannot test hooks" in done.err


@pytest.mark.parametrize(("state", "code"), [("failed", 6), ("finished", 0)])
@pytest.mark.parametrize("output", ["table", "json"])
def test_rotation_that_went_on_past_failed_tasks_is_no_success(
    run: Run, manager: Canned, context: Context, state: str, code: int, output: str
) -> None:
    rotating(manager, seen(step="done", rollout="r1"))
    rollout = {"state": state, "reason": "2 tasks failed", "reached": 2, "total": 2}
    manager.on("GET /v1/rollouts/r1", (200, rollout))
    done = run("secret", "rotate", "db", "--generate", "--format", output)
    assert done.code == code
    assert ("2 tasks failed" in done.err) == bool(code)
    assert ("in place" in done.out) is (output == "table" and not code)


@pytest.mark.parametrize(
    ("step", "tasks", "code", "said"),
    [
        ("done", ["done", "done"], 0, "in place on 2 of 2 nodes"),
        ("done", ["done", "released"], 0, "on 1 of 2 nodes; missing: n2 (service web)"),
        ("done", ["released"], 4, "on 0 of 1 node; missing: n1 (service web)"),
        ("confirm", ["released"], 4, "on 0 of 1 node; missing: n1 (service web)"),
        ("done", [], 0, "no running task uses it"),
        ("done", ["gone"], 0, "its tasks ended or moved"),
    ],
)
def test_rotation_counts_the_nodes_and_names_the_missing(
    run: Run,
    manager: Canned,
    context: Context,
    *,
    step: str,
    tasks: list[str],
    code: int,
    said: str,
) -> None:
    rotating(manager, seen(step=step, settled=step == "done", rollout="r1"))
    rollout = {
        "what": "rotate",
        "name": "db",
        "reached": tasks.count("done"),
        "total": len(tasks) - tasks.count("gone"),
        "targets": [
            {"node": f"n{n}", "service": "web", "state": state} for n, state in enumerate(tasks, 1)
        ],
    }
    manager.on("GET /v1/rollouts/r1", (200, rollout))
    done = run("secret", "rotate", "db", "--generate", "--timeout", "0")
    assert done.code == code
    assert ("in place" in done.out) == ("done" in tasks)
    assert said in done.out + done.err


def test_revocation_while_the_request_was_queued_is_named(
    run: Run, manager: Canned, context: Context
) -> None:
    revoked = [{"version": n, "at": f"2027-01-0{2 * n + 1}", "checked": True} for n in range(3)]
    rotating(manager, {**seen(hook="db", version=3, started_at="2027-01-04"), "revoked": revoked})
    manager.on("POST /v1/secrets/db/rotation", (202, {**STARTED, "requested_at": "2027-01-02"}))
    lines = run("secret", "rotate", "db", "--generate").out.splitlines()
    assert lines[1:] == [f"version {n} is revoked; the server refuses it" for n in (1, 2)]


def test_removing_a_hook_warns_of_its_credential(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("PUT /v1/secrets/db/schedule", (200, {"name": "db", "former_hooks": ["party"]}))
    done = run("secret", "update", "db", "--no-hook")
    assert done.code == 0
    assert "rotations no longer call hook party" in done.err


def test_rollback_to_a_revoked_version_warns(run: Run, manager: Canned, context: Context) -> None:
    answer = {"name": "db", "version": 1, "from_version": 2, "was_revoked": True}
    manager.on("POST /v1/secrets/db/rollback", (200, answer))
    assert "version 1 was revoked" in run("secret", "rollback", "db", "--detach").err
