"""Tests `strongroom service logs` against managers with canned responses."""

import json
from urllib.parse import parse_qsl

import pytest

from strongroom.cluster.client.context_files import Context
from strongroom.cluster.features.service_logs import command
from tests.harness.network.ports import find_free_ports
from tests.unit.cli.canned import Canned, ReceivedRequest, Reply
from tests.unit.cli.fixtures import (
    Run,
    authority,
    context,
    files,
    home,
    manager,
    run,
    second_manager,
)

__all__ = ["authority", "context", "files", "home", "manager", "run", "second_manager"]  # fixtures

PATH = "GET /v1/services/web/logs"
AT = "2026-03-01T09:00:0{}.000Z"


def build_line(node: str, text: str, second: int, stream: str = "stdout") -> dict[str, object]:
    return {"node": node, "at": AT.format(second), "stream": stream, "text": text}


def build_response(*lines: dict[str, object], **more: object) -> dict[str, object]:
    return {"lines": list(lines), "cursors": {"n1": 12.5}, "elsewhere": [], "silent": [], **more}


def parse_query(request: ReceivedRequest) -> list[tuple[str, str]]:
    return parse_qsl(request.path.partition("?")[2])


def test_log_lines_are_printed_with_their_node(run: Run, manager: Canned, context: Context) -> None:
    shown = build_response(build_line("w1", "up", 1), build_line("w1", "oops", 2, "stderr"))
    manager.on(PATH, (200, shown))
    done = run("service", "logs", "web", "--tail", "7", "--node", "w1")
    assert done.code == 0
    assert done.out == "web@w1 | up\n"
    assert done.err == "web@w1 | oops\n"
    assert parse_query(manager.get_only_request()) == [("tail", "7"), ("node", "w1")]
    done = run("service", "logs", "web", "-t")
    assert done.out == "2026-03-01T09:00:01.000Z web@w1 | up\n"
    assert run("service", "logs", "web", "-q").out == "up\n"
    found = run("service", "logs", "web", "--format", "json").out.splitlines()
    assert [json.loads(line) for line in found] == shown["lines"]


@pytest.mark.threat("T-54")
def test_service_logs_escapes_control_characters(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on(PATH, (200, build_response(build_line("w\x1b1", "a\x1b[2Jb\rc", 1))))
    assert run("service", "logs", "web").out == "web@w\\x1b1 | a\\x1b[2Jb\\rc\n"


def test_service_logs_merges_lines_from_nodes_connected_to_different_managers(
    run: Run, manager: Canned, second_manager: Canned, context: Context
) -> None:
    closed = f"127.0.0.1:{find_free_ports(1)[0]}"
    elsewhere = [{"node": "w2", "manager": second_manager.endpoint}]
    elsewhere += [{"node": "w3", "manager": ""}, {"node": "w4", "manager": closed}]
    manager.on(PATH, (200, build_response(build_line("w1", "second", 2), elsewhere=elsewhere)))
    second_manager.on(
        PATH, (200, build_response(build_line("w2", "first", 1), build_line("w2", "third", 3)))
    )
    done = run("service", "logs", "web")
    assert done.out == "web@w2 | first\nweb@w1 | second\nweb@w2 | third\n"
    first, second = done.err.splitlines()
    assert first == "strongroom: no output from w3: it is not connected to any manager"
    assert second.startswith(f"strongroom: no output from w4: its manager at {closed} does not")
    assert done.code == 0


def test_service_logs_names_a_node_that_does_not_respond(
    run: Run, manager: Canned, context: Context
) -> None:
    silent = [{"node": "w9", "reason": "the node does not answer"}]
    manager.on(PATH, (200, build_response(silent=silent)))
    done = run("service", "logs", "web")
    assert done.err == "strongroom: no output from w9: the node does not answer\n"


def test_following_logs_requests_only_new_lines(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(command, "POLL_S", 0.0)
    silent = [{"node": "w9", "reason": "the node does not answer"}]

    def end(_asked: ReceivedRequest) -> Reply:
        return 403, {"code": "permission_denied", "message": "not yours any more"}

    manager.on(
        PATH,
        (200, build_response(build_line("w1", "one", 1), silent=silent)),
        (200, build_response(build_line("w1", "two", 2), silent=silent, cursors={"n1": 13.25})),
        end,
    )
    done = run("service", "logs", "web", "--follow", "-n", "5")
    assert done.code == 3
    assert done.out == "web@w1 | one\nweb@w1 | two\n"
    assert done.err.count("no output from w9") == 1
    assert [parse_query(request) for request in manager.requests] == [
        [("tail", "5")],
        [("tail", "1000"), ("after", "n1:12.5")],
        [("tail", "1000"), ("after", "n1:13.25")],
    ]


def test_following_logs_retries_after_a_too_many_requests_error(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(command, "POLL_S", 0.0)
    busy = (429, {"code": "too_many_requests", "message": "ask again"})
    end = (403, {"code": "permission_denied", "message": "not yours any more"})
    manager.on(
        PATH,
        busy,
        (200, build_response(build_line("w1", "one", 1))),
        busy,
        (200, build_response()),
        end,
    )
    done = run("service", "logs", "web", "--follow")
    assert done.code == 3
    assert done.out == "web@w1 | one\n"
    assert len(manager.requests) == 5


@pytest.mark.parametrize("tail", ["1001", "-1", "many"])
def test_invalid_tail_is_refused_before_any_request(
    run: Run, manager: Canned, context: Context, tail: str
) -> None:
    assert run("service", "logs", "web", "--tail", tail).code == 2
    assert manager.requests == []


def test_following_logs_reports_a_manager_outage_only_once(run, manager, context, monkeypatch):
    monkeypatch.setattr(command, "POLL_S", 0.0)
    monkeypatch.setattr("strongroom.cluster.client.connection.RETRY_FOR_S", 0.0)
    away = 503, {"code": "no_quorum", "message": "no majority", "retryable": True}
    removed = 404, {"code": "service_not_found", "message": "no such service"}
    manager.on(PATH, (200, build_response()), *[away] * 4, removed)
    assert run("service", "logs", "web", "--follow").err.count("no manager answers") == 1
