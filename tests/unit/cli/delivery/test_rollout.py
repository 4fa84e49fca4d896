"""The command on changes that go out in groups: what it tells, how it ends, what its flags mean."""

import io
import json
import re
import sys

import pytest

from strongroom.cluster.cli.delivery.progress_bars import BAR, bars
from strongroom.cluster.client.context_files import Context
from strongroom.cluster.client.output import clear_progress, say, show_progress
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run

POLICY = {"canary": 1, "parallelism": 1}


def shown(state: str, *tasks: str, step: int = 1, **more: object) -> dict[str, object]:
    """Return a rollout whose tasks on n1, n2, ... stand so."""
    targets = [
        {"node": f"n{number}", "service": "web", "state": task, "error": ""}
        for number, task in enumerate(tasks, 1)
    ]
    return {
        "id": "r1",
        "what": "rotate",
        "name": "db",
        "version": 3,
        "state": state,
        "reason": "",
        "step": step,
        "policy": POLICY,
        "can_go_back": True,
        "done": state not in {"running", "rolling_back"},
        "reached": sum(task in {"done", "back"} for task in tasks),
        "total": len(tasks),
        "elapsed_s": 2.0,
        "targets": targets,
        **more,
    }


def follow(manager: Canned, *progress: dict[str, object]) -> None:
    manager.on("POST /v1/secrets/db/versions", (201, {"name": "db", "version": 3, "rollout": "r1"}))
    manager.on("GET /v1/rollouts/r1", *((200, one) for one in progress))


def test_each_task_is_told_as_its_state_changes(
    run: Run, manager: Canned, context: Context
) -> None:
    follow(
        manager,
        shown("running", "pending", "pending"),
        shown("running", "released", "pending", step=2),
        shown("running", "done", "released", step=3),
        shown("finished", "done", "done", step=4),
    )
    done = run("secret", "rotate", "db", stdin=b"value")
    assert done.code == 0
    assert done.err == ""
    assert done.out.splitlines() == [
        "n1 (service web): released",
        "n1 (service web): done",
        "n2 (service web): released",
        "n2 (service web): done",
        "version 3 on 2 of 2 nodes in 2.0 s",
    ]
    asked = [one.path.rpartition("after=")[2] for one in manager.asked[1:]]
    assert asked == ["0", "1&changes=true", "2&changes=true", "3&changes=true"]


@pytest.mark.parametrize(("state", "code"), [("running", 4), ("paused", 6)])
def test_retained_files_are_given_as_the_cause(
    run: Run, manager: Canned, context: Context, state: str, code: int
) -> None:
    follow(manager, shown(state, "released", waiting="for health", retained="n1 retains a file"))
    done = run("secret", "rotate", "db", "--timeout", "50ms", stdin=b"value")
    assert done.code == code
    assert done.out == "n1 (service web): released\n"
    assert "; n1 retains a file; " in done.err
    assert "node ls" not in done.err


def test_a_response_with_only_the_changed_tasks_is_completed_from_the_one_before(
    run: Run, manager: Canned, context: Context
) -> None:
    whole = shown("running", "done", "pending", "released", step=2)
    first, _, added = whole["targets"]
    follow(
        manager,
        shown("running", "released", "pending"),
        whole | {"targets": [first, added], "places": [0, 2]},
        whole | {"targets": [], "places": []},
    )
    done = run("secret", "rotate", "db", "--timeout", "0.3s", "--format", "json", stdin=b"value")
    assert json.loads(done.out)["progress"] == whole


@pytest.mark.parametrize(
    ("end", "code", "said"),
    [
        (
            shown("paused", "failed", "pending", reason="web on n1: unhealthy"),
            6,
            (
                "version 3 is paused on 0 of 2 nodes: web on n1: unhealthy; the change was already "
                "sent to n1, and the pause does not undo it; if it failed, fix the cause; "
                "then continue it with "
                "`strongroom rollout resume r1`, or roll it back with "
                "`strongroom rollout rollback r1`"
            ),
        ),
        (
            shown("failed", "done", "failed", reason="api on n1", nodes=1, nodes_reached=0),
            6,
            (
                "version 3 ended as failed on 0 of 1 node (1 of 2 tasks): api on n1; "
                "see `strongroom rollout inspect r1`"
            ),
        ),
        (
            shown("rolled_back", "back", "back", reason="web on n1: unhealthy"),
            6,
            (
                "version 3 was rolled back: web on n1: unhealthy; the nodes have what they had "
                "before, see `strongroom rollout inspect r1`"
            ),
        ),
        (
            shown("failed", "failed", "done", reason="web on n1: unhealthy"),
            6,
            (
                "version 3 ended as failed on 1 of 2 nodes: web on n1: unhealthy; "
                "see `strongroom rollout inspect r1`"
            ),
        ),
        (
            shown("finished", "unreachable", "done", reason="left behind: web on n1"),
            4,
            "version 3 on 1 of 2 nodes; left behind: web on n1; these get it when they reconnect",
        ),
    ],
)
def test_what_did_not_reach_every_node_says_so_and_what_to_do(
    run: Run, manager: Canned, context: Context, end: dict[str, object], code: int, said: str
) -> None:
    follow(manager, end)
    done = run("secret", "rotate", "db", "--quiet", stdin=b"value")
    assert done.code == code
    assert done.err == f"strongroom: error: {said}\n"
    done = run("secret", "rotate", "db", "--format", "json", stdin=b"value")
    assert done.code == code
    assert json.loads(done.out)["progress"] == end


def test_ls_names_what_goes_where(run: Run, manager: Canned, context: Context) -> None:
    listed = shown("running", "done", "pending")
    del listed["targets"]
    manager.on("GET /v1/rollouts", (200, {"rollouts": [listed]}))
    done = run("rollout", "ls")
    assert done.out.split()[5] == "TASKS"
    assert done.out.splitlines()[1].split() == [
        "r1", "rotate", "db", "version", "3", "running", "1/2", "-", "-",
    ]  # fmt: skip
    assert run("rollout", "ls", "-q").out == "r1\n"


def test_pause_resume_and_rollback(run: Run, manager: Canned, context: Context) -> None:
    for verb in ("pause", "resume", "rollback"):
        manager.on(f"POST /v1/rollouts/r1/{verb}", (200, {"name": "db", "rollout": "r1"}))
    assert run("rollout", "pause", "r1").code == 0
    manager.on("GET /v1/rollouts/r1", (200, shown("finished", "done")))
    assert run("rollout", "resume", "r1").out.endswith("version 3 on 1 of 1 node in 2.0 s\n")
    assert run("rollout", "wait", "r1").code == 0
    back = shown("rolled_back", "back", reason="taken back by ada")
    manager.on("GET /v1/rollouts/r1", (200, back))
    done = run("rollout", "rollback", "r1")
    assert done.code == 0
    assert done.err == ""
    assert done.out.endswith("version 3 is rolled back; taken back by ada\n")
    assert run("rollout", "wait", "r1").code == 6
    done = run("rollout", "rollback", "r1", "--format", "json")
    assert done.code == 0
    assert json.loads(done.out)["progress"]["state"] == "rolled_back"


def test_flags_of_one_rotation(run: Run, manager: Canned, context: Context) -> None:
    follow(manager, shown("finished", "done"))
    words = ("--canary", "1", "--monitor", "30s", "--on-failure", "rollback")
    assert run("secret", "rotate", "db", *words, stdin=b"value").code == 0
    assert manager.asked[0].path.endswith("?canary=1&monitor_s=30.0&on_failure=rollback")
    assert run("secret", "rotate", "db", "--canary", "-1", stdin=b"value").code == 2
    assert run("secret", "rotate", "db", "--on-failure", "shrug", stdin=b"value").code == 2
    assert run("secret", "rotate", "db", "--generate", "hex", "--canary", "1").code == 2


def created(run: Run, manager: Canned, *words: str) -> object:
    """Return the body that `service create web` sends."""
    manager.on("POST /v1/services", (201, {"name": "web"}))
    manager.asked.clear()
    assert run("service", "create", "web", *words).code == 0
    return manager.only().json


def test_flags_of_policies_and_health_checks(run: Run, manager: Canned, context: Context) -> None:
    words = (
        "--update-canary", "1", "--update-delay", "10s", "--update-failure-action", "pause",
        "--health-cmd", '["/bin/check", "-q"]', "--health-interval", "2s", "--health-retries", "2",
    )  # fmt: skip
    assert created(run, manager, *words) == {
        "name": "web",
        "update": {"canary": 1, "delay_s": 10.0, "on_failure": "pause"},
        "health": {"command": ["/bin/check", "-q"], "interval_s": 2.0, "retries": 2},
    }
    assert created(run, manager, "--health-cmd", "/bin/check", "--health-cmd=-q") == {
        "name": "web",
        "health": {"command": ["/bin/check", "-q"]},
    }
    for wrong in (
        ("--health-cmd", "/bin/check", "--health-cmd", "-q"),
        ("--health-cmd", '["/bin/check", 1]'),
        ("--health-cmd", "/bin/check", "--health-process"),
        ("--health-retries", "0"),
        ("--health-timeout", "soon"),
    ):
        assert run("service", "create", "web", *wrong).code == 2
    alone = run("service", "create", "web", "--health-interval", "1s")
    assert alone.code == 1
    assert "need a health check" in alone.err


def test_update_changes_parts_of_policy_and_check(
    run: Run, manager: Canned, context: Context
) -> None:
    """What no flag names stays; another kind of check keeps the terms; `--health-none` ends it."""
    timing = {"interval_s": 3.0, "timeout_s": 4.0, "retries": 2, "replace_after_s": 0.0}
    spec = {
        "references": [],
        "constraints": [],
        "labels": {},
        "replicas": 1,
        "update": {"canary": 1, "parallelism": 2},
        "health": {"command": ["/bin/check"], "url": "", "process": False, **timing},
    }
    manager.on("GET /v1/services/web", (200, {"spec": spec, "spec_number": 1}))
    manager.on("PUT /v1/services/web", (200, {"name": "web", "spec_number": 2}))

    def sent(*words: str) -> dict[str, object]:
        assert run("service", "update", "web", *words).code == 0
        return dict(manager.asked[-1].json["spec"])

    changed = sent("--update-canary", "3", "--health-url", "http://127.0.0.1/up")
    assert changed["update"] == {"canary": 3, "parallelism": 2}
    assert changed["health"] == {"url": "http://127.0.0.1/up", **timing}
    assert sent("--health-retries", "5")["health"] == {**spec["health"], "retries": 5}  # type: ignore[dict-item]  # a dict, two lines above
    assert sent("--health-none")["health"] is None


_PIECES = re.compile(r"\x1b\[(\d*)([AJ])|([\r\n])|([^\x1b\r\n]+)")


class Terminal(io.StringIO):
    """A terminal as far as it is used: returns, line feeds, cursor up, erase to the end."""

    def isatty(self) -> bool:
        return True

    def screen(self) -> list[str]:
        """Return what is left standing on it."""
        lines, row, column = [""], 0, 0
        for amount, command, control, text in _PIECES.findall(self.getvalue()):
            if command == "A":
                row -= int(amount)
            elif command == "J":
                lines = [*lines[:row], lines[row][:column]]
            elif control == "\r":
                column = 0
            elif control == "\n":
                row, column = row + 1, 0
                lines += [""] * (row + 1 - len(lines))
            else:
                lines[row] = lines[row][:column].ljust(column) + text
                column += len(text)
        return [line for line in lines if line]


def opened(monkeypatch: pytest.MonkeyPatch) -> Terminal:
    """Return a screen that shows standard output and standard error; call it within the test."""
    terminal = Terminal()
    monkeypatch.setattr(sys, "stderr", terminal)
    monkeypatch.setattr(sys, "stdout", terminal)
    monkeypatch.setenv("TERM", "xterm")
    return terminal


def progress(*states: str, error: str = "") -> dict[str, object]:
    targets = [
        {"node": f"n{n}", "service": "web", "state": state, "error": error if n == 1 else ""}
        for n, state in enumerate(states, 1)
    ]
    return {"targets": targets}


def test_each_task_has_a_bar_that_fills() -> None:
    assert bars(progress("done", "released", "pending"), "spec 2", 80, 24) == [
        "spec 2",
        f"n2 (web)  [{'=' * 10}>{' ' * 9}]  released",
        f"n3 (web)  [>{' ' * 19}]  pending",
        f"n1 (web)  [{'=' * BAR}]  done",
    ]


def test_failed_task_stands_first_and_says_why() -> None:
    shown = bars(progress("failed", "released", error="unhealthy"), "spec 2", 80, 24)
    assert shown[1] == f"n1 (web)  [{'!' * BAR}]  failed: unhealthy"


def test_tasks_that_are_gone_are_left_out() -> None:
    assert bars(progress("gone"), "spec 2", 80, 24) == ["spec 2"]


@pytest.mark.parametrize("height", [1, 2, 3, 6, 12])
def test_the_screen_is_never_overrun(height: int) -> None:
    lines = bars(progress(*["pending"] * 10), "spec 2", 20, height)
    assert len(lines) <= max(height - 1, 2)
    assert max(map(len, lines)) < 20
    shown = sum("[" in line for line in lines)
    assert lines[-1] == f"... and {10 - shown} more" if shown < 10 else shown == 10


def test_a_drawing_replaces_the_one_before(monkeypatch: pytest.MonkeyPatch) -> None:
    terminal = opened(monkeypatch)
    show_progress("spec 2", "a", "b", "c")
    assert terminal.screen() == ["spec 2", "a", "b", "c"]
    show_progress("spec 2", "x")
    assert terminal.screen() == ["spec 2", "x"]
    say("n1: released")
    show_progress("spec 2", "y")
    assert terminal.screen() == ["n1: released", "spec 2", "y"]
    clear_progress()
    assert terminal.screen() == ["n1: released"]


def test_a_name_cannot_move_the_cursor(monkeypatch: pytest.MonkeyPatch) -> None:
    terminal = opened(monkeypatch)
    show_progress("spec 2", "n1\x1b[2J")
    assert terminal.screen() == ["spec 2", "n1\\x1b[2J"]


def draw_bars(manager: Canned) -> None:
    counts: dict[str, object] = {"total": 1, "elapsed_s": 1.0}
    manager.on("POST /v1/services/web/rollback", (200, {"spec_number": 3, "rollout": "r1"}))
    manager.on(
        "GET /v1/rollouts/r1",
        (200, {**counts, **progress("pending"), "done": False, "reached": 0}),
        (200, {**counts, **progress("done"), "done": True, "reached": 1}),
    )


def test_bars_are_drawn_on_a_terminal_and_removed(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    terminal = opened(monkeypatch)
    draw_bars(manager)
    assert run("service", "rollback", "web").code == 0
    drawn = terminal.getvalue()
    assert "spec 3: 0 of 1 node" in drawn
    assert "n1 (web)  [>" in drawn
    assert terminal.screen() == ["spec 3 on 1 of 1 node in 1.0 s"]


@pytest.mark.parametrize("flag", ["--quiet", "--format=json"])
def test_no_bars_where_they_were_not_asked_for(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch, flag: str
) -> None:
    terminal = opened(monkeypatch)
    draw_bars(manager)
    assert run("service", "rollback", "web", flag).code == 0
    assert "[>" not in terminal.getvalue()
