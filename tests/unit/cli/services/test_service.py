"""Tests the requests that `strongroom service` builds from its flags, and unusual output."""

import json
import re
import sys
from typing import Any

import pytest

from strongroom.cluster.client.context_files import Context
from tests.unit.cli.canned import Canned
from tests.unit.cli.canned_services import CHANGED, SERVICE, SPEC, stub_service
from tests.unit.cli.fixtures import Run


def test_service_create_sends_only_the_given_fields(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_service(manager)
    done = run("service", "create", "web", "--secret", "db")
    assert done.code == 0
    assert done.out == "service web on 1 of 1 node in 1.2 s\n"
    assert manager.requests[0].json == {"name": "web", "references": [{"source": "db"}]}


def test_service_create_shows_the_exec_command_on_a_terminal(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    stub_service(manager)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    shown = run("service", "create", "web").out
    assert "as root" in shown
    assert "`strongroom-agent exec --service web -- PROGRAM`" in shown
    for flags in (["-q"], ["--format", "table"], ["--format", "json"], ["--detach"]):
        assert "exec" not in run("service", "create", "web", *flags).out


def test_service_create_turns_each_flag_into_its_request_field(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_service(manager)
    done = run(
        *("service", "create", "web", "--detach", "--replicas", "3", "--uid", "7", "--gid", "8"),
        "--secret",
        "source=db,target=pw,uid=1,gid=2,mode=0400,version=4,on-lease-loss=wipe,lease=5m",
        *("--constraint", "node.labels.zone==a", "--constraint", "node.name!=n1"),
        *("--label", "team=red", "--on-change-timeout", "5s"),
        *("--on-change-command", "/bin/reload", "--on-change-command", "now"),
    )
    assert done.code == 0
    assert manager.get_only_request().json == {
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
    assert manager.requests == []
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
            {
                "references": [
                    {
                        **SPEC["references"][0],
                        "source": "new",
                        "config": False,
                        "previous": False,
                        "lease_s": None,
                    },
                    SPEC["references"][1],
                ]
            },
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
        (
            ["--on-change-signal", "USR1"],
            {"on_change": {"signal": "USR1", "timeout_s": SPEC["on_change"]["timeout_s"]}},
        ),
        (["--on-change-timeout", "3s"], {"on_change": {**SPEC["on_change"], "timeout_s": 3.0}}),
    ],
)
def test_service_update_changes_only_the_fields_of_the_given_flags(
    run: Run, manager: Canned, context: Context, words: list[str], changes: dict[str, Any]
) -> None:
    stub_service(manager)
    done = run("service", "update", "web", *words)
    assert done.code == 0
    assert done.out == "settings v2 on 1 of 1 node in 1.2 s\n"
    sent = manager.requests[1].json
    assert sent == {"spec": {"name": "web", **SPEC, **changes}, "expected_spec_number": 1}


@pytest.mark.parametrize(
    "words",
    [
        ["--on-change-rm", "--on-change-signal", "USR1"],
        ["--on-change-rm", "--on-change-command", "/x"],
        ["--on-change-timeout", "3s", "--on-change-rm"],
        ["--account-rm", "--account", "daemon"],
        ["--health-rm", "--health-process"],
        ["--health-rm", "--health-interval", "3s"],
    ],
)
def test_service_update_refuses_to_set_and_remove_the_same_setting(
    run: Run, manager: Canned, context: Context, words: list[str]
) -> None:
    """If one flag set an option and another flag removed it in the same command, the new value
    would be lost silently.
    """
    stub_service(manager)
    done = run("service", "update", "web", *words)
    assert done.code == 2
    assert done.out == ""
    assert manager.requests == []
    assert all(word in done.err for word in words if word.startswith("--"))


def test_placement_pref_rm_removes_only_the_named_preference(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_service(manager)
    prefs = ["spread=node.labels.zone", "spread=node.labels.rack"]
    shown = {**SERVICE, "spec": {**SPEC, "placement_prefs": prefs}}
    manager.on("GET /v1/services/web", (200, shown))
    assert run("service", "update", "web", "--placement-pref-rm", prefs[0]).code == 0
    assert manager.requests[1].json["spec"]["placement_prefs"] == prefs[1:]


def test_update_of_a_global_service_sends_no_replica_count(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_service(manager)
    spec = {**SPEC, "global": True, "replicas": None}
    manager.on("GET /v1/services/web", (200, {**SERVICE, "spec": spec}))
    assert run("service", "update", "web", "--uid", "9").code == 0
    sent = manager.requests[1].json["spec"]
    assert sent["global"] is True
    assert sent["replicas"] is None


def test_service_update_rereads_the_spec_after_a_concurrent_change(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_service(manager)
    stale = (409, {"code": "stale_version", "message": "changed"})
    manager.on("GET /v1/services/web", (200, SERVICE), (200, {**SERVICE, "spec_number": 4}))
    manager.on("PUT /v1/services/web", stale, (200, CHANGED))
    assert run("service", "update", "web", "--uid", "9").code == 0
    puts = [request for request in manager.requests if request.method == "PUT"]
    assert [put.json["expected_spec_number"] for put in puts] == [1, 4]
    first, second = (put.headers["strongroom-request-id"] for put in puts)
    assert first != second


def test_service_update_fails_after_three_version_conflicts(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_service(manager)
    manager.on("PUT /v1/services/web", (409, {"code": "stale_version", "message": "changed"}))
    done = run("service", "update", "web", "--uid", "9")
    assert done.code == 1
    assert done.err.startswith("strongroom: error: changed (request ")
    assert sum(request.method == "PUT" for request in manager.requests) == 3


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
        ["--health-rm"],
        ["--on-change-timeout", "3s"],
        ["--replicas", "2"],
    ],
)
def test_service_update_refuses_the_rollback_flag_together_with_other_changes(
    run: Run, manager: Canned, context: Context, words: list[str]
) -> None:
    """`--rollback` restores all of a service's previous settings, so a change requested by another
    flag would be lost silently.
    """
    stub_service(manager)
    done = run("service", "update", "web", "--rollback", *words)
    assert done.code == 1
    assert manager.requests == []
    assert "--rollback takes no other changes" in done.err


def test_service_ls_shows_the_number_of_failing_tasks(run: Run, manager: Canned, context: Context):
    listed = {**SERVICE, "tasks_running": 2, "tasks_desired": 2, "tasks_failing": 1}
    manager.on("GET /v1/services", (200, {"services": [listed]}))
    assert "web   2/2 (1 failing)  db,key" in run("service", "ls").out


def test_service_ls_and_ps_show_missing_unhealthy_and_orphaned_tasks(
    run: Run, manager: Canned, context: Context
) -> None:
    listed = {**SERVICE, "tasks_running": 1, "tasks_desired": 2}
    manager.on("GET /v1/services", (200, {"services": [listed]}))
    assert run("service", "ls").out.splitlines() == [
        "NAME  TASKS  SECRETS  CONSTRAINTS          SPEC  UPDATED",
        "web   1/2    db,key   node.labels.zone==a  1     -",
    ]
    mounted = {"source": "db", "target": "pw", "version_desired": 3, "version_mounted": 2}
    task = {"node": "n1", "node_state": "ready", "desired_state": "running", "error": "full"}
    task |= {"node_id": "1", "state": "failing"}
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
            "                    ERROR  REASON           STATE"
        ),
        (
            "n1    ready       running   db      pw      3        2        now    unhealthy:"
            " exit status 3  full   -                failing"
        ),
        (
            "n1    ready       running   -       -       -        -        -      -         "
            "                full   -                failing"
        ),
        (
            "n2    ready       orphaned  -       -       -        -        then   -         "
            "                -      node n2 is down  orphaned"
        ),
    ]
    assert run("service", "ps", "web", "-q").out == "n1\nn1\n"
    assert json.loads(run("service", "ps", "web", "--format", "json").out) == [*tasks, ended]


@pytest.mark.parametrize("stem", ["shop-database-url-cbe299d0", "s" * 55])
def test_service_ps_still_shows_file_names_on_an_80_column_terminal(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch, stem: str
) -> None:
    files = [
        {"source": f"{stem}-{n}", "target": f"DATABASE_URL.part{n}", "version_desired": n}
        | {"version_mounted": n}
        for n in range(1, 7)
    ]
    task = {"node": "dev-node", "desired_state": "running", "references": files}
    task |= {"node_id": "1", "state": "files_in_place"}
    manager.on("GET /v1/services/web/tasks", (200, {"tasks": [task], "ended": []}))
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("NO_COLOR", "1")
    shown = run("service", "ps", "web").out
    assert [file["target"] for file in files if file["target"] not in shown] == []
    assert max(map(len, shown.splitlines())) <= 80


def test_unix_account_of_a_service_can_be_set_and_cleared(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_service(manager)
    assert run("service", "create", "web", "--account", "postgres").code == 0
    assert manager.requests[0].json == {"name": "web", "account": "postgres"}
    assert run("service", "update", "web", "--account-rm").code == 0
    sent = [request.json for request in manager.requests if request.method == "PUT"]
    assert sent[0]["spec"]["account"] == ""


def test_service_ps_shows_containers_waiting_for_secrets_even_on_nodes_without_a_task(
    run: Run, manager: Canned, context: Context
) -> None:
    task = {"node": "n1", "node_id": "1", "error": "", "references": []}
    task |= {"desired_state": "running", "state": "files_in_place"}
    here = {"node": "n1", "node_id": "1", "container": "a", "volume": "v", "reason": "no lease"}
    there = {**here, "node": "n2", "node_id": "2", "container": "", "reason": "not here"}
    response = {"tasks": [task], "ended": [], "waiting": "", "held": [here, there]}
    manager.on("GET /v1/services/web/tasks", (200, response))
    _, first, second = run("service", "ps", "web").out.splitlines()
    assert "container a is held: no lease" in first
    assert second.startswith("n2")
    assert "volume v is held: not here" in second
    rows = json.loads(run("service", "ps", "web", "--format", "json").out)
    assert [row["held"] for row in rows] == [[here], [there]]
    assert run("service", "ps", "web", "-q").out == "n1\n"


def test_service_update_on_a_terminal_lists_all_changes_and_the_undo_command(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    stub_service(manager)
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
    assert result == "settings v2 on 1 of 1 node in 1.2 s"
    assert done.err == ""
    assert re.findall(r"shop-secret-\d+", " ".join(detached)) == names
    assert max(map(len, detached)) <= 80


def test_service_update_prints_an_up_to_date_diff_after_a_concurrent_change(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_service(manager)
    newer = {**SERVICE, "spec": {**SPEC, "uid": 5}, "spec_number": 4}
    manager.on("GET /v1/services/web", (200, SERVICE), (200, newer))
    stale = (409, {"code": "stale_version", "message": "changed"})
    manager.on("PUT /v1/services/web", stale, (200, CHANGED))
    assert "changed setting: uid 5 -> 9\n" in run("service", "update", "web", "--uid", "9").err


def test_service_update_dry_run_prints_the_changes_and_sends_only_a_preview(
    run: Run, manager: Canned, context: Context
) -> None:
    stub_service(manager)
    done = run("service", "update", "web", "--secret-rm", "db", "--dry-run")
    assert done.code == 0
    assert done.out == "detached secret: db\nnothing was changed (--dry-run)\n"
    assert done.err == ""
    assert [request.path for request in manager.requests] == [
        "/v1/services/web",
        "/v1/services/web/preview",
    ]


def test_service_rollback_prints_no_diff_if_the_service_was_changed_again_meanwhile(
    run, manager, context
):
    stub_service(manager)
    done = run("service", "update", "web", "--rollback")
    assert done.out == "settings v2 on 1 of 1 node in 1.2 s\n"
    assert done.err == ""


def test_service_rm_succeeds_if_the_manager_cannot_list_lost_versions(run, manager, context):
    manager.on("DELETE /v1/services/web", (200, {"name": "web"}))
    assert run("service", "rm", "web").code == 0
