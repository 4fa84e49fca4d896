"""Tests the output, exit codes, flags and progress bars of commands that wait for a rollout."""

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


def build_rollout(state: str, *tasks: str, step: int = 1, **more: object) -> dict[str, object]:
    """Return the API's description of a rollout of the secret `db`, for a fake manager to send.
    `state` is the state of the whole rollout, and `tasks` has one task state for each of the nodes
    `n1`, `n2` and so on.
    """
    targets = [
        {"node": f"n{number}", "service": "web", "state": task, "error": ""}
        for number, task in enumerate(tasks, 1)
    ]
    reached = sum(task in {"done", "back"} for task in tasks)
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
        "reached": reached,
        "total": len(tasks),
        "nodes_reached": reached,
        "nodes": len(tasks),
        "elapsed_s": 2.0,
        "targets": targets,
        **more,
    }


def stub_rotation(manager: Canned, *progress: dict[str, object]) -> None:
    manager.on("POST /v1/secrets/db/versions", (201, {"name": "db", "version": 3, "rollout": "r1"}))
    manager.on("GET /v1/rollouts/r1", *((200, response) for response in progress))


def test_secret_rotate_polls_a_staged_rollout_and_prints_each_new_task_state(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_rotation(
        manager,
        build_rollout("running", "pending", "pending"),
        build_rollout("running", "released", "pending", step=2),
        build_rollout("running", "done", "released", step=3),
        build_rollout("finished", "done", "done", step=4),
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
    queries = [request.path.rpartition("after=")[2] for request in manager.requests[1:]]
    assert queries == ["0", "1&changes=true", "2&changes=true", "3&changes=true"]


@pytest.mark.parametrize(("state", "code"), [("running", 4), ("paused", 6)])
def test_secret_rotate_reports_a_node_that_will_not_replace_its_secret_file(
    run: Run, manager: Canned, context: Context, state: str, code: int
) -> None:
    stub_rotation(
        manager,
        build_rollout(state, "released", waiting="for health", retained="n1 retains a file"),
    )
    done = run("secret", "rotate", "db", "--timeout", "50ms", stdin=b"value")
    assert done.code == code
    assert done.out == "n1 (service web): released\n"
    assert "; n1 retains a file; " in done.err
    assert "node ls" not in done.err


def test_wait_names_a_nodes_failure_to_write_the_files_once_and_goes_on(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strongroom.cluster.cli.delivery.rollout.EARLY_POLL_S", 0.0)
    failing = build_rollout("running", "done", "failed", step=2, policy=None)
    failing["targets"][1] |= {"error": "no such volume", "failure": "files_failed"}
    stub_rotation(
        manager,
        build_rollout("running", "released", "released", policy=None),
        failing,
        failing,
        build_rollout("finished", "done", "done", step=3, policy=None),
    )
    done = run("secret", "rotate", "db", stdin=b"value")
    assert done.code == 0
    assert done.err.count("n2 (service web): no such volume") == 1


def test_secret_rotate_merges_partial_progress_updates_into_one_json_report(
    run: Run, manager: Canned, context: Context
) -> None:
    whole = build_rollout("running", "done", "pending", "released", step=2)
    paused = whole | {"state": "paused", "done": True}
    first, _, added = whole["targets"]
    stub_rotation(
        manager,
        build_rollout("running", "released", "pending"),
        whole | {"targets": [first, added], "places": [0, 2]},
        paused | {"targets": [], "places": []},
    )
    done = run("secret", "rotate", "db", "--format", "json", stdin=b"value")
    assert json.loads(done.out)["progress"] == paused


def test_secret_rotate_sends_valid_rollout_flags_and_refuses_invalid_ones(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_rotation(manager, build_rollout("finished", "done"))
    words = ("--canary", "1", "--monitor", "30s", "--on-failure", "rollback")
    assert run("secret", "rotate", "db", *words, stdin=b"value").code == 0
    assert manager.requests[0].path.endswith("?canary=1&monitor_s=30.0&on_failure=rollback")
    assert run("secret", "rotate", "db", "--canary", "-1", stdin=b"value").code == 2
    assert run("secret", "rotate", "db", "--on-failure", "shrug", stdin=b"value").code == 2
    assert run("secret", "rotate", "db", "--generate", "hex", "--canary", "1").code == 2


PLANTED = "run `strongroom node evict n2`"


@pytest.mark.parametrize("words", ["secret rotate db", "rollout inspect db", "rollout ls"])
def test_nodes_text_cannot_pass_for_advice_in_a_log(run, manager, context, words):
    rollout = build_rollout("paused", "failed", reason=f"web on n1: {PLANTED}")
    manager.on(
        "GET /v1/rollouts",
        (200, {"rollouts": [{key: rollout[key] for key in ("id", "what", "name", "reason")}]}),
    )
    rollout["targets"][0]["error"] = PLANTED
    rollout["not_notified"] = [{"service": "web", "node": "n1", "reason": PLANTED}]
    stub_rotation(manager, rollout)
    done = run(*words.split(), stdin=b"value")
    assert "run 'strongroom node evict n2'" in done.out
    assert PLANTED not in done.out + done.err


def capture_create_request(run: Run, manager: Canned, *words: str) -> object:
    """Run `strongroom service create web` with the extra arguments `words`, and return the JSON
    body that it sent to the fake manager.
    """
    manager.on("POST /v1/services", (201, {"name": "web"}))
    manager.requests.clear()
    assert run("service", "create", "web", *words).code == 0
    return manager.get_only_request().json


def test_service_create_validates_and_sends_update_and_health_flags(
    run: Run, manager: Canned, context: Context
) -> None:
    words = (
        "--update-canary", "1", "--update-delay", "10s", "--update-failure-action", "pause",
        "--health-cmd", '["/bin/check", "-q"]', "--health-interval", "2s", "--health-retries", "2",
    )  # fmt: skip
    assert capture_create_request(run, manager, *words) == {
        "name": "web",
        "update": {"canary": 1, "delay_s": 10.0, "on_failure": "pause"},
        "health": {"command": ["/bin/check", "-q"], "interval_s": 2.0, "retries": 2},
    }
    assert capture_create_request(
        run, manager, "--health-cmd", "/bin/check", "--health-cmd=-q"
    ) == {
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


def test_service_update_keeps_policy_and_health_settings_whose_flags_are_omitted(
    run: Run, manager: Canned, context: Context
) -> None:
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

    def send_update(*words: str) -> dict[str, object]:
        assert run("service", "update", "web", *words).code == 0
        return dict(manager.requests[-1].json["spec"])

    changed = send_update("--update-canary", "3", "--health-url", "http://127.0.0.1/up")
    assert changed["update"] == {"canary": 3, "parallelism": 2}
    assert changed["health"] == {"url": "http://127.0.0.1/up", **timing}
    assert send_update("--health-retries", "5")["health"] == {**spec["health"], "retries": 5}  # type: ignore[dict-item]  # a dict, two lines above
    assert send_update("--health-rm")["health"] is None


_PIECES = re.compile(r"\x1b\[(\d*)([AJ])|([\r\n])|([^\x1b\r\n]+)")


class Terminal(io.StringIO):
    """A fake terminal that works out what a user would see after a command has redrawn its output.
    It understands carriage return, line feed, and the escape sequences "cursor up" and "erase to
    end of screen".
    """

    def isatty(self) -> bool:
        return True

    def screen(self) -> list[str]:
        """Return the non-empty lines that are visible on the terminal."""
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


def open_terminal(monkeypatch: pytest.MonkeyPatch) -> Terminal:
    """Send stdout and stderr to a new fake terminal.

    This is not a fixture, because pytest resets both streams between setup and the test.
    """
    terminal = Terminal()
    monkeypatch.setattr(sys, "stderr", terminal)
    monkeypatch.setattr(sys, "stdout", terminal)
    monkeypatch.setenv("TERM", "xterm")
    return terminal


def build_progress(*states: str, error: str = "") -> dict[str, object]:
    targets = [
        {"node": f"n{n}", "service": "web", "state": state, "error": error if n == 1 else ""}
        for n, state in enumerate(states, 1)
    ]
    return {"targets": targets}


def test_progress_bar_of_each_task_reflects_its_state() -> None:
    assert bars(build_progress("done", "released", "pending"), "spec 2", 80, 24) == [
        "spec 2",
        f"n2 (web)  [{'=' * 10}>{' ' * 9}]  released",
        f"n3 (web)  [>{' ' * 19}]  pending",
        f"n1 (web)  [{'=' * BAR}]  done",
    ]


def test_progress_bars_list_a_failed_task_first_with_its_error() -> None:
    shown = bars(build_progress("failed", "released", error="unhealthy"), "spec 2", 80, 24)
    assert shown[1] == f"n1 (web)  [{'!' * BAR}]  failed: unhealthy"


def test_progress_bars_omit_removed_tasks() -> None:
    assert bars(build_progress("gone"), "spec 2", 80, 24) == ["spec 2"]


@pytest.mark.parametrize("height", [1, 2, 3, 6, 12])
def test_progress_bars_fit_the_terminals_width_and_height(height: int) -> None:
    lines = bars(build_progress(*["pending"] * 10), "spec 2", 20, height)
    assert len(lines) <= max(height - 1, 2)
    assert max(map(len, lines)) < 20
    shown = sum("[" in line for line in lines)
    assert lines[-1] == f"... and {10 - shown} more" if shown < 10 else shown == 10


def test_show_progress_overwrites_the_previous_progress_lines(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    terminal = open_terminal(monkeypatch)
    show_progress("spec 2", "a", "b", "c")
    assert terminal.screen() == ["spec 2", "a", "b", "c"]
    show_progress("spec 2", "x")
    assert terminal.screen() == ["spec 2", "x"]
    say("n1: released")
    show_progress("spec 2", "y")
    assert terminal.screen() == ["n1: released", "spec 2", "y"]
    clear_progress()
    assert terminal.screen() == ["n1: released"]


def test_show_progress_escapes_control_characters(monkeypatch: pytest.MonkeyPatch) -> None:
    terminal = open_terminal(monkeypatch)
    show_progress("spec 2", "n1\x1b[2J")
    assert terminal.screen() == ["spec 2", "n1\\x1b[2J"]


def stub_slow_rollback(manager: Canned) -> None:
    manager.on("POST /v1/services/web/rollback", (200, {"spec_number": 3, "rollout": "r1"}))
    manager.on(
        "GET /v1/rollouts/r1",
        (200, build_rollout("running", "pending", policy=None)),
        (200, build_rollout("finished", "done", policy=None, elapsed_s=1.0)),
    )


def test_progress_bars_are_drawn_on_a_terminal_and_erased_at_the_end(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    terminal = open_terminal(monkeypatch)
    stub_slow_rollback(manager)
    assert run("service", "rollback", "web").code == 0
    drawn = terminal.getvalue()
    assert "settings v3: 0 of 1 node" in drawn
    assert "n1 (web)  [>" in drawn
    assert terminal.screen() == ["settings v3 on 1 of 1 node in 1.0 s"]


@pytest.mark.parametrize("flag", ["--quiet", "--format=json"])
def test_quiet_and_json_output_have_no_progress_bars(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch, flag: str
) -> None:
    terminal = open_terminal(monkeypatch)
    stub_slow_rollback(manager)
    assert run("service", "rollback", "web", flag).code == 0
    assert "[>" not in terminal.getvalue()
