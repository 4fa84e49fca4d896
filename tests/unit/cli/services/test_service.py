"""`strongroom service`: from flags to a draft, and what is printed."""

import json
import re
import sys
import time
from typing import Any

import pytest

from strongroom.cluster.client.context_files import Context
from tests.unit.cli.canned import Asked, Canned
from tests.unit.cli.canned_services import CHANGED, SERVICE, SPEC, answering
from tests.unit.cli.fixtures import Run


def test_create_sends_only_what_was_said(run: Run, manager: Canned, context: Context) -> None:
    answering(manager)
    done = run("service", "create", "web", "--secret", "db")
    assert done.code == 0
    assert done.out == "service web on 1 of 1 node in 1.2 s\n"
    assert manager.asked[0].json == {"name": "web", "references": [{"source": "db"}]}


def test_create_tells_a_person_how_to_start_a_program(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    answering(manager)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    shown = run("service", "create", "web").out
    assert "as root" in shown
    assert "`strongroom-agent exec --service web -- PROGRAM`" in shown
    for flags in (["-q"], ["--format", "table"], ["--format", "json"], ["--detach"]):
        assert "exec" not in run("service", "create", "web", *flags).out


def test_a_service_that_no_node_takes_says_why_at_once_and_at_the_end(
    run: Run, manager: Canned, context: Context
) -> None:
    answering(manager)
    why = "1 of 1 replicas wait for a node: no node satisfies node.labels.zone==b"

    def pending(_asked: Asked) -> tuple[int, Any]:
        time.sleep(0.2)  # as a manager waits for news
        return 200, {"done": False, "reached": 0, "total": 0, "targets": []}

    manager.on("GET /v1/rollouts/r1", pending)
    manager.on("GET /v1/services/web/tasks", (200, {"tasks": [], "waiting": why}))
    done = run("service", "create", "web", "--timeout", "2.1s")
    assert done.code == 4
    assert f"strongroom: {why}; still waiting\n" in done.err
    assert f"error: service web on 0 of 0 nodes after 2.1 s; {why}; " in done.err


def test_a_global_service_without_a_node_says_why_and_succeeds(
    run: Run, manager: Canned, context: Context
) -> None:
    answering(manager)
    why = "it runs on no node: no node satisfies node.labels.zone==b"
    finished = {"done": True, "reached": 0, "total": 0, "targets": []}
    manager.on("GET /v1/rollouts/r1", (200, finished))
    manager.on("GET /v1/services/web/tasks", (200, {"tasks": [], "waiting": why}))
    done = run("service", "create", "web", "--global")
    assert done.code == 0
    assert done.err == f"strongroom: {why}\n"


def test_create_with_everything(run: Run, manager: Canned, context: Context) -> None:
    answering(manager)
    done = run(
        *("service", "create", "web", "--detach", "--replicas", "3", "--uid", "7", "--gid", "8"),
        "--secret",
        "source=db,target=pw,uid=1,gid=2,mode=0400,version=4,on-lease-loss=wipe,lease=5m",
        *("--constraint", "node.labels.zone==a", "--constraint", "node.name!=n1"),
        *("--label", "team=red", "--on-change-timeout", "5s"),
        *("--on-change-command", "/bin/reload", "--on-change-command", "now"),
    )
    assert done.code == 0
    assert manager.only().json == {
        "name": "web",
        "references": [
            {
                "source": "db",
                "target": "pw",
                "uid": 1,
                "gid": 2,
                "mode": "0400",
                "version": "4",
                "on_lease_loss": "wipe",
                "lease_s": 300.0,
            }
        ],
        "constraints": ["node.labels.zone==a", "node.name!=n1"],
        "uid": 7,
        "gid": 8,
        "labels": {"team": "red"},
        "on_change": {"command": ["/bin/reload", "now"], "timeout_s": 5.0},
        "replicas": 3,
        "global": False,
    }


@pytest.mark.parametrize(
    "words",
    [
        ["--secret", "target=x"],
        ["--secret", "source=a,source=b"],
        ["--secret", "source=a,colour=red"],
        ["--secret", "source=a,uid=root"],
        ["--secret", "source="],
        ["--secret", "source=a,lease=soon"],
        ["--secret", "source=a,lease=1m,lease=2m"],
        ["--replicas", "2", "--global"],
        ["--replicas", "-1"],
        ["--label", "novalue"],
        ["--timeout", "soon"],
        ["--on-change-signal", "HUP", "--on-change-command", "/x"],
    ],
)
def test_wrong_usage_exits_2_before_anything_is_sent(
    run: Run, manager: Canned, context: Context, words: list[str]
) -> None:
    done = run("service", "create", "web", *words)
    assert done.code == 2
    assert done.out == ""
    assert manager.asked == []
    assert "see `strongroom service create --help`" in done.err


@pytest.mark.parametrize(
    ("words", "changes"),
    [
        (["--replicas", "5"], {"replicas": 5}),
        (["--global"], {"global": True}),
        (["--uid", "9"], {"uid": 9}),
        (["--secret", "new"], {"references": [{"source": "new"}]}),
        (
            ["--secret-add", "source=new,target=db"],
            {"references": [{"source": "new", "target": "db"}, SPEC["references"][1]]},
        ),
        (["--secret-rm", "key"], {"references": SPEC["references"][:1]}),
        (["--secret-rm", "key.pem"], {"references": SPEC["references"][:1]}),
        (
            ["--constraint-add", "node.name==n1", "--constraint-rm", "node.labels.zone==a"],
            {"constraints": ["node.name==n1"]},
        ),
        (
            ["--placement-pref", "spread=node.labels.zone"],
            {"placement_prefs": ["spread=node.labels.zone"]},
        ),
        (
            ["--placement-pref-add", "spread=node.labels.rack"],
            {"placement_prefs": ["spread=node.labels.rack"]},
        ),
        (["--label-add", "a=b", "--label-rm", "team"], {"labels": {"a": "b"}}),
        (["--label-add", "team=blue", "--label-rm", "team"], {"labels": {"team": "blue"}}),
        (["--on-change-rm"], {"on_change": None}),
        (["--on-change-signal", "USR1"], {"on_change": {"signal": "USR1"}}),
        (["--on-change-timeout", "3s"], {"on_change": {**SPEC["on_change"], "timeout_s": 3.0}}),
    ],
)
def test_update_keeps_what_no_flag_names(
    run: Run, manager: Canned, context: Context, words: list[str], changes: dict[str, Any]
) -> None:
    answering(manager)
    done = run("service", "update", "web", *words)
    assert done.code == 0
    assert done.out == "spec 2 on 1 of 1 node in 1.2 s\n"
    sent = manager.asked[1].json
    assert sent == {"spec": {"name": "web", **SPEC, **changes}, "expected_spec_number": 1}


@pytest.mark.parametrize(
    "words",
    [
        ["--on-change-rm", "--on-change-signal", "USR1"],
        ["--on-change-rm", "--on-change-command", "/x"],
        ["--on-change-timeout", "3s", "--on-change-rm"],
        ["--account-rm", "--account", "daemon"],
        ["--health-none", "--health-process"],
        ["--health-none", "--health-interval", "3s"],
    ],
)
def test_update_does_not_set_and_remove_the_same(
    run: Run, manager: Canned, context: Context, words: list[str]
) -> None:
    """The new setting would be lost without a word."""
    answering(manager)
    done = run("service", "update", "web", *words)
    assert done.code == 2
    assert done.out == ""
    assert manager.asked == []
    assert all(word in done.err for word in words if word.startswith("--"))


def test_a_preference_is_taken_away(run: Run, manager: Canned, context: Context) -> None:
    answering(manager)
    prefs = ["spread=node.labels.zone", "spread=node.labels.rack"]
    shown = {**SERVICE, "spec": {**SPEC, "placement_prefs": prefs}}
    manager.on("GET /v1/services/web", (200, shown))
    assert run("service", "update", "web", "--placement-pref-rm", prefs[0]).code == 0
    assert manager.asked[1].json["spec"]["placement_prefs"] == prefs[1:]


def test_update_of_a_global_service_sends_no_number(
    run: Run, manager: Canned, context: Context
) -> None:
    answering(manager)
    spec = {**SPEC, "global": True, "replicas": None}
    manager.on("GET /v1/services/web", (200, {**SERVICE, "spec": spec}))
    assert run("service", "update", "web", "--uid", "9").code == 0
    sent = manager.asked[1].json["spec"]
    assert sent["global"] is True
    assert "replicas" not in sent


def test_update_reads_again_when_somebody_was_faster(
    run: Run, manager: Canned, context: Context
) -> None:
    answering(manager)
    stale = (409, {"code": "stale_version", "message": "changed"})
    manager.on("GET /v1/services/web", (200, SERVICE), (200, {**SERVICE, "spec_number": 4}))
    manager.on("PUT /v1/services/web", stale, (200, CHANGED))
    assert run("service", "update", "web", "--uid", "9").code == 0
    puts = [asked for asked in manager.asked if asked.method == "PUT"]
    assert [put.json["expected_spec_number"] for put in puts] == [1, 4]
    first, second = (put.headers["strongroom-request-id"] for put in puts)
    assert first != second


def test_update_gives_up_after_three_times(run: Run, manager: Canned, context: Context) -> None:
    answering(manager)
    manager.on("PUT /v1/services/web", (409, {"code": "stale_version", "message": "changed"}))
    done = run("service", "update", "web", "--uid", "9")
    assert done.code == 1
    assert done.err.startswith("strongroom: error: changed (request ")
    assert sum(asked.method == "PUT" for asked in manager.asked) == 3


def test_removing_a_reference_that_is_not_there(
    run: Run, manager: Canned, context: Context
) -> None:
    answering(manager)
    done = run("service", "update", "web", "--secret-rm", "nope")
    assert done.code == 1
    assert "no reference to secret nope; it has " in done.err


def test_rollback(run: Run, manager: Canned, context: Context) -> None:
    answering(manager)
    assert run("service", "rollback", "web").out == "spec 2 on 1 of 1 node in 1.2 s\n"


def test_update_with_rollback_is_a_rollback(run: Run, manager: Canned, context: Context) -> None:
    answering(manager)
    done = run("service", "update", "web", "--rollback")
    assert done.code == 0
    assert done.out == "spec 2 on 1 of 1 node in 1.2 s\n"
    assert manager.asked[0].path == "/v1/services/web/rollback"


@pytest.mark.parametrize(
    "words",
    [
        ["--uid", "9"],
        ["--secret-add", "db"],
        ["--secret-rm", "db"],
        ["--constraint-rm", "node.name==n1"],
        ["--label-rm", "team"],
        ["--placement-pref-add", "spread=node.labels.zone"],
        ["--placement-pref-rm", "spread=node.labels.zone"],
        ["--on-change-rm"],
        ["--health-none"],
        ["--on-change-timeout", "3s"],
        ["--replicas", "2"],
    ],
)
def test_rollback_goes_alone(run: Run, manager: Canned, context: Context, words: list[str]) -> None:
    """It brings a whole spec back: a change beside it would be lost without a word."""
    answering(manager)
    done = run("service", "update", "web", "--rollback", *words)
    assert done.code == 1
    assert manager.asked == []
    assert "--rollback takes no other changes" in done.err


def test_ls_shows_failing_tasks(run: Run, manager: Canned, context: Context) -> None:
    listed = {**SERVICE, "tasks_running": 2, "tasks_desired": 2, "tasks_failing": 1}
    manager.on("GET /v1/services", (200, {"services": [listed]}))
    assert "web   2/2 (1 failing)  db,key" in run("service", "ls").out


def test_ls_and_ps(run: Run, manager: Canned, context: Context) -> None:
    listed = {**SERVICE, "tasks_running": 1, "tasks_desired": 2}
    manager.on("GET /v1/services", (200, {"services": [listed]}))
    assert run("service", "ls").out.splitlines() == [
        "NAME  TASKS  SECRETS  CONSTRAINTS          SPEC  UPDATED",
        "web   1/2    db,key   node.labels.zone==a  1     -",
    ]
    mounted = {"source": "db", "target": "pw", "version_desired": 3, "version_mounted": 2}
    task = {"node": "n1", "node_state": "ready", "desired_state": "running", "error": "full"}
    failing = {"health": "unhealthy", "health_detail": "exit status 3"}
    tasks = [
        {**task, **failing, "references": [{**mounted, "since": "now"}]},
        {**task, "health": "", "health_detail": "", "references": []},
    ]
    ended = {**task, "node": "n2", "desired_state": "orphaned", "references": [], "health": ""}
    ended |= {"since": "then", "error": "", "reason": "node n2 is down"}
    manager.on("GET /v1/services/web/tasks", (200, {"tasks": tasks, "ended": [ended]}))
    assert run("service", "ps", "web").out.splitlines() == [
        (
            "NODE  NODE STATE  DESIRED   SECRET  TARGET  VERSION  MOUNTED  SINCE  HEALTH"
            "                    ERROR  REASON"
        ),
        (
            "n1    ready       running   db      pw      3        2        now    unhealthy:"
            " exit status 3  full   -"
        ),
        (
            "n1    ready       running   -       -       -        -        -      -         "
            "                full   -"
        ),
        (
            "n2    ready       orphaned  -       -       -        -        then   -         "
            "                -      node n2 is down"
        ),
    ]
    assert run("service", "ps", "web", "-q").out == "n1\nn1\n"
    assert json.loads(run("service", "ps", "web", "--format", "json").out) == [*tasks, ended]


@pytest.mark.parametrize("stem", ["shop-database-url-cbe299d0", "s" * 55])
def test_ps_keeps_the_names_of_the_files_at_80_columns(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch, stem: str
) -> None:
    files = [
        {"source": f"{stem}-{n}", "target": f"DATABASE_URL.part{n}", "version_desired": n}
        | {"version_mounted": n}
        for n in range(1, 7)
    ]
    task = {"node": "dev-node", "desired_state": "running", "references": files}
    manager.on("GET /v1/services/web/tasks", (200, {"tasks": [task], "ended": []}))
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("NO_COLOR", "1")
    shown = run("service", "ps", "web").out
    assert [file["target"] for file in files if file["target"] not in shown] == []
    assert max(map(len, shown.splitlines())) <= 80


def test_the_range_of_ids_is_shown_and_set(run: Run, manager: Canned, context: Context) -> None:
    manager.on("GET /v1/service-ids", (200, {"first": 20000, "last": 59999}))
    manager.on("PUT /v1/service-ids", (200, {"first": 70000, "last": 79999}))
    assert run("service", "ids").out == "services have uids and gids from 20000-59999\n"
    assert run("service", "ids", "70000-79999").code == 0
    assert manager.asked[-1].json == {"first": 70000, "last": 79999}
    assert run("service", "ids", "0-5").code == 1


def test_an_account_is_given_and_taken_away(run: Run, manager: Canned, context: Context) -> None:
    answering(manager)
    assert run("service", "create", "web", "--account", "postgres").code == 0
    assert manager.asked[0].json == {"name": "web", "account": "postgres"}
    assert run("service", "update", "web", "--account-rm").code == 0
    sent = [one.json for one in manager.asked if one.method == "PUT"]
    assert sent[0]["spec"]["account"] == ""


def test_names_of_removed_services_are_listed_and_given_up(
    run: Run, manager: Canned, context: Context
) -> None:
    kept = {
        "name": "pay", "labels": {"team": "red"}, "removed_at": "2026-03-01T09:00:00.000Z",
        "taken_by": "spiffe://lab.example/operator/dan",
    }  # fmt: skip
    manager.on("GET /v1/service-names", (200, {"names": [kept], "next": None}))
    manager.on("DELETE /v1/service-names/pay", (200, {"name": "pay"}))
    assert run("service", "names", "-q").out == "pay\n"
    assert "team=red" in run("service", "names").out
    assert run("service", "names", "--give-up", "pay").out == "name pay is free for any deployer\n"


def test_service_is_removed_with_its_name_or_without(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("DELETE /v1/services/web", (200, {"name": "web"}))
    for flags in ((), ("--give-up-name",)):
        assert run("service", "rm", "web", *flags).out == "service web removed\n"
    removals = [asked.path for asked in manager.asked if asked.method == "DELETE"]
    assert [path.partition("?")[2] for path in removals] == ["", "keep_name=false"]


def test_removal_names_the_files_that_a_restore_left_on_nodes(
    run: Run, manager: Canned, context: Context
) -> None:
    lost = [
        {"secret": secret, "held": [{"node": "n1", "services": [service]}]}
        for secret, service in (("db", "web"), ("key", "other"))
    ]
    manager.on("GET /v1/lost-versions", (200, {"lost": lost}))
    for name in ("web", "api"):
        manager.on(f"DELETE /v1/services/{name}", (200, {"name": name}))
    done = run("service", "rm", "web", "api")
    assert done.code == 0
    assert done.out == "service web removed\nservice api removed\n"
    (warning,) = done.err.splitlines()
    assert "files of service web stay on n1" in warning
    assert "restored store: db;" in warning


def test_ps_says_why_a_task_has_no_node(run: Run, manager: Canned, context: Context) -> None:
    answer = {"tasks": [], "ended": [], "waiting": "1 of 1 replicas wait for a node"}
    manager.on("GET /v1/services/web/tasks", (200, answer))
    assert run("service", "ps", "web").out.splitlines()[1].split(maxsplit=10) == [
        "-", "-", "waiting", *["-"] * 7, "1 of 1 replicas wait for a node",
    ]  # fmt: skip
    assert run("service", "ps", "web", "-q").out == ""
    assert json.loads(run("service", "ps", "web", "--format", "json").out) == []


def test_ps_shows_held_containers_also_where_the_service_is_not_placed(
    run: Run, manager: Canned, context: Context
) -> None:
    task = {"node": "n1", "node_id": "1", "error": "", "references": []}
    here = {"node": "n1", "node_id": "1", "container": "a", "volume": "v", "reason": "no lease"}
    there = {**here, "node": "n2", "node_id": "2", "container": "", "reason": "not here"}
    answer = {"tasks": [task], "ended": [], "waiting": "", "held": [here, there]}
    manager.on("GET /v1/services/web/tasks", (200, answer))
    _, first, second = run("service", "ps", "web").out.splitlines()
    assert "container a is held: no lease" in first
    assert second.startswith("n2")
    assert "volume v is held: not here" in second
    rows = json.loads(run("service", "ps", "web", "--format", "json").out)
    assert [row["held"] for row in rows] == [[here], [there]]
    assert run("service", "ps", "web", "-q").out == "n1\n"


def test_a_terminal_gets_every_difference_and_the_undo_in_the_result(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    answering(manager)
    names = [f"shop-secret-{number}" for number in range(40)]
    spec = {**SPEC, "references": [{"source": name, "target": name} for name in names]}
    manager.on("GET /v1/services/web", (200, {**SERVICE, "spec": spec}))
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("NO_COLOR", "1")
    done = run("service", "update", "web", "--secret", "new")
    first, *detached, result, undo = done.out.splitlines()
    assert first == "attached secret: new"
    assert undo == "to undo: strongroom service rollback web"
    assert result == "spec 2 on 1 of 1 node in 1.2 s"
    assert done.err == ""
    assert re.findall(r"shop-secret-\d+", " ".join(detached)) == names
    assert max(map(len, detached)) <= 80


def test_the_differences_are_from_the_spec_that_was_replaced(
    run: Run, manager: Canned, context: Context
) -> None:
    answering(manager)
    newer = {**SERVICE, "spec": {**SPEC, "uid": 5}, "spec_number": 4}
    manager.on("GET /v1/services/web", (200, SERVICE), (200, newer))
    stale = (409, {"code": "stale_version", "message": "changed"})
    manager.on("PUT /v1/services/web", stale, (200, CHANGED))
    assert "changed setting: uid 5 -> 9\n" in run("service", "update", "web", "--uid", "9").err


def test_a_dry_run_needs_no_preview_of_the_manager(
    run: Run, manager: Canned, context: Context
) -> None:
    answering(manager)
    done = run("service", "update", "web", "--secret-rm", "db", "--dry-run")
    assert done.code == 0
    assert done.out == "detached secret: db\nnothing was changed (--dry-run)\n"
    assert "earlier release" in done.err
    assert [one.path for one in manager.asked] == ["/v1/services/web", "/v1/services/web/preview"]
