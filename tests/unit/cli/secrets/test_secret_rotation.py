"""Tests the commands for generated values, schedules and hooks against canned responses."""

from pathlib import Path

import pytest

from strongroom.cluster.client.context_files import Context
from tests.harness.network.ports import find_free_ports
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run

STARTED = {"name": "db", "operation": "o1", "step": "generate", "queued": False}
STARTED |= {"requested_operation": "o1", "requested_at": "2027-01-02"}


def build_status(**fields: object) -> dict[str, object]:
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
    backlog: dict[str, object] = {"revocations": [], "revoked": [], "other_passwords": []}
    return {"schedule": None, "rotation": rotation, **backlog}


@pytest.fixture(autouse=True)
def accepted_previews(manager: Canned) -> None:
    manager.on("POST /v1/secrets/db/preview", (200, {}))


def stub_rotation(manager: Canned, *progress: dict[str, object]) -> None:
    manager.on("POST /v1/secrets/db/rotation", (202, STARTED))
    manager.on("GET /v1/secrets/db/rotation", *((200, response) for response in progress))


def test_secret_create_with_generate_flag_sends_generator_settings_and_no_value(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("POST /v1/secrets/db/generated", (201, {"name": "db", "version": 1}))
    flags = ("--generate", "hex", "--length", "64", "--label", "team=red", "--keep", "2")
    done = run("secret", "create", "db", *flags)
    assert done.code == 0
    assert done.out == "secret db created, version 1\n"
    assert done.err == ""
    assert manager.get_only_request().json == {
        "generator": "hex",
        "length": 64,
        "confine": [],
        "labels": {"team": "red"},
        "terms": {"keep": 2},
    }


def test_format_string_for_a_generated_secret_is_sent_unchanged(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("POST /v1/secrets/db/generated", (201, {"name": "db", "version": 1}))
    text = '{"user": "web_{a:8}", "password": "{b:32}"}'
    assert run("secret", "create", "db", "--generate", text).code == 0
    assert manager.get_only_request().json["generator"] == text


def test_secret_create_with_rotate_every_flag_sends_a_rotation_schedule(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("POST /v1/secrets", (201, {"name": "db", "version": 1}))
    manager.on("PUT /v1/secrets/db/schedule", (200, {"name": "db"}))
    flags = ("--generate", "password", "--rotate-every", "30d", "--hook", "party")
    done = run("secret", "create", "db", "-", *flags, stdin=b"known")
    assert done.code == 0
    assert manager.requests[2].json == {
        "every_s": 2_592_000.0,
        "hook": "party",
        "generator": "password",
    }


def test_secret_created_with_a_rotation_hook_and_no_value_is_rotated_at_once(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("POST /v1/secrets/db/generated", (201, {"name": "db", "version": 1}))
    manager.on("PUT /v1/secrets/db/schedule", (200, {"name": "db"}))
    stub_rotation(manager, build_status(hook="party", login={"checked": True}))
    done = run("secret", "create", "db", "--generate", "password", "--hook", "party")
    assert done.code == 0
    assert done.out.endswith("version 2 is stored, and a login with it succeeded\n")
    assert manager.requests[3].json == {}


def test_secret_create_says_the_secret_was_created_if_its_rotation_schedule_is_refused(
    run: Run, manager: Canned, context: Context
) -> None:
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
def test_create_refuses_invalid_generator_flags_before_any_request(
    run: Run, manager: Canned, context: Context, tmp_path: Path, flags: tuple[str, ...]
) -> None:
    (tmp_path / "value").write_bytes(b"v")
    words = [str(tmp_path / "value") if flag == "FILE" else flag for flag in flags]
    done = run("secret", "create", "db", *words, stdin=b"v")
    assert done.code == 2
    assert manager.requests == []


def test_secret_rotate_with_only_the_generate_flag_sends_no_settings(run, manager, context):
    stub_rotation(manager, build_status(step="done"))
    assert run("secret", "rotate", "db", "--generate").code == 0
    assert manager.requests[0].json == {}


def test_rotate_sends_the_given_generator_and_length(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_rotation(manager, build_status(step="done"))
    done = run("secret", "rotate", "db", "--generate", "rsa", "--length", "4096")
    assert done.code == 0
    assert manager.requests[0].json == {"generator": "rsa", "length": 4096}


@pytest.mark.parametrize(
    "own", [None, "o2"], ids=["merged into the scheduled one", "with its own id"]
)
def test_rotate_exits_4_if_it_is_still_queued_at_the_timeout(
    run: Run, manager: Canned, context: Context, own: str | None
) -> None:
    stub_rotation(
        manager,
        build_status(operation=own, step="queued", settled=False) if own else build_status(),
    )
    queued = {**STARTED, "step": "retire", "queued": True, "requested_operation": own}
    manager.on("POST /v1/secrets/db/rotation", (202, queued))
    done = run("secret", "rotate", "db", "--generate", "--timeout", "0")
    assert done.code == 4
    assert done.out == ""
    first, last = done.err.splitlines()
    assert "is queued behind the overlap" in first
    assert "--overlap 0s" in first
    assert "still queued" in last


def test_secret_rotate_does_not_report_success_for_a_rotation_that_it_did_not_start(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_rotation(manager, build_status(operation="o2", version=3, step="done"))
    done = run("secret", "rotate", "db", "--generate")
    assert done.code == 1
    assert done.out == ""


def test_secret_rotate_sends_its_overlap_and_on_failure_flags(
    run: Run, manager: Canned, context: Context
):
    stub_rotation(manager, build_status(step="done"))
    run("secret", "rotate", "db", "--generate", "--overlap", "0s", "--on-failure", "continue")
    assert manager.requests[0].json == {"overlap_s": 0.0, "on_failure": "continue"}


def test_secret_rotate_prints_the_warnings_of_its_rotation_hook(
    run: Run, manager: Canned, context: Context
) -> None:
    """A rotation hook changes a password in an external system, and may succeed with caveats that
    the operator needs to see. It may have been unable to test a login, sessions opened with the old
    password may remain, or the account may accept other passwords.
    """
    unchecked = {"checked": False, "reason": "no TLS"}
    rotation = build_status(hook="db", login=unchecked)
    revoked = [
        {"version": 0, "at": "2027-01-01", "checked": True},
        {"version": 1, "at": "2027-01-03", "open_sessions": 2, **unchecked},
    ]
    stub_rotation(
        manager,
        {**rotation, "revocations": [{"version": 1, "state": "due"}]},
        {**rotation, "revoked": revoked, "other_passwords": ["one more"]},
    )
    done = run("secret", "rotate", "db", "--generate")
    assert done.out == (
        "version 2 is stored, and hook db confirmed it; login not "
        "checked: no TLS\nversion 1 is revoked; login not checked: no TLS\n"
    )
    assert "logged in with version 1: 2" in done.err
    assert "accepts other passwords: one more" in done.err


@pytest.mark.parametrize("flags", [("--canary", "1"), ("--expires", "30d"), ("FILE",)])
def test_secret_rotate_refuses_arguments_that_conflict_with_the_generate_flag(
    run: Run, manager: Canned, context: Context, flags: tuple[str, ...]
) -> None:
    done = run("secret", "rotate", "db", *flags, "--generate")
    assert done.code == 2
    assert manager.requests == []


@pytest.mark.parametrize(
    ("flags", "request_line", "body"),
    [
        (
            ("--rotate-every", "24h", "--generate", "hex"),
            "PUT /v1/secrets/db/schedule",
            {"every_s": 86_400.0, "generator": "hex"},
        ),
        (("--hook-rm",), "PUT /v1/secrets/db/schedule", {"hook": ""}),
        (("--length", "64"), "PUT /v1/secrets/db/schedule", {"length": 64}),
        (("--rotate-every-rm",), "DELETE /v1/secrets/db/schedule", None),
        (("--keep", "3"), "PATCH /v1/secrets/db", {"keep": 3}),
    ],
)
def test_secret_update_turns_rotation_flags_into_api_requests(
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
    request = manager.get_only_request()
    assert f"{request.method} {request.path}" == request_line
    assert body is None or request.json == body


def test_secret_update_of_schedule_and_retention_sends_both_changes(
    run: Run, manager: Canned, context: Context
) -> None:
    for request_line in ("PUT /v1/secrets/db/schedule", "PATCH /v1/secrets/db"):
        manager.on(request_line, (200, {"name": "db"}))
    run("secret", "update", "db", "--rotate-every", "1d", "--generate", "hex", "--keep", "3")
    assert [request.method for request in manager.requests] == ["POST", "PATCH", "PUT"]


def test_secret_update_can_lengthen_the_overlap_and_the_rotation_interval_together(
    run: Run, manager: Canned, context: Context
) -> None:
    """The overlap, during which a replaced version stays valid, must be shorter than the rotation
    interval. `secret update` sends the new overlap first, so the manager may refuse it as too long
    for the old interval. The command must then set the interval and send the overlap again.
    """
    refused = (409, {"code": "conflict", "message": "an overlap must be shorter"})
    manager.on("PATCH /v1/secrets/db", refused, (200, {"name": "db"}))
    manager.on("PUT /v1/secrets/db/schedule", (200, {"name": "db"}))
    done = run("secret", "update", "db", "--rotate-every", "9d", "--overlap", "2d")
    assert done.code == 0
    assert [request.method for request in manager.requests] == ["POST", "PATCH", "PUT", "PATCH"]
    manager.on("PATCH /v1/secrets/db", refused)
    assert run("secret", "update", "db", "--overlap", "2d").code == 1


def build_manager_list(*addresses: str) -> tuple[int, dict[str, object]]:
    rows = [{"name": f"m{n}", "api_address": address} for n, address in enumerate(addresses, 1)]
    return 200, {"managers": rows}


def test_rotation_hook_can_be_tested_if_the_only_manager_advertises_a_wrong_address(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("GET /v1/status", build_manager_list(f"127.0.0.1:{find_free_ports(1)[0]}"))
    manager.on("POST /v1/hooks/party/test", (200, {"name": "party", "problem": ""}))
    done = run("hook", "test", "party", "--secret", "db")
    assert done.code == 0
    assert done.out == "hook party works on manager m1; no credential changed\n"
    assert manager.requests[-1].path == "/v1/hooks/party/test?secret=db"


def test_hook_test_command_checks_the_rotation_hook_on_every_manager(
    run: Run, manager: Canned, context: Context
):
    """Every manager needs a working hook, because any manager may run a rotation."""
    manager.on(
        "GET /v1/status",
        build_manager_list(
            manager.endpoint, manager.endpoint, f"127.0.0.1:{find_free_ports(1)[0]}"
        ),
    )
    responses = [(200, {"problem": ""}), (200, {"problem": "there is no role web"})]
    manager.on("POST /v1/hooks/party/test", *responses)
    done = run("hook", "test", "party")
    assert done.code == 1
    assert done.out == ""
    assert "manager m1" not in done.err
    assert "hook party does not work on manager m2: there is no role web" in done.err
    assert "hook party does not work on manager m3: not tested: no manager answers" in done.err


def test_secret_rotate_says_if_all_tasks_ended_during_the_rollout(run, manager, context):
    stub_rotation(manager, build_status(step="done", rollout="r1"))
    targets = [{"node": "n1", "service": "web", "state": "gone"}]
    rollout = {"what": "rotate", "name": "db", "reached": 0, "total": 0, "targets": targets}
    manager.on("GET /v1/rollouts/r1", (200, rollout))
    done = run("secret", "rotate", "db", "--generate", "--timeout", "0")
    assert done.code == 0
    assert "version 2 is stored" in done.out
    assert "its tasks ended or moved" in done.out


def test_secret_rotate_claims_no_login_if_the_rotation_records_none(run, manager, context):
    stub_rotation(manager, build_status(hook="party", login=None))
    assert "login not checked" in run("secret", "rotate", "db", "--generate").out
