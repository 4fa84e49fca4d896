"""`strongroom events`: its requests, and streams that are interrupted or fail."""

import json
from collections.abc import Mapping

import pytest

from strongroom.cluster.client.context_files import Context
from strongroom.cluster.features.events import command as events
from tests.unit.cli.canned import Canned, ReceivedRequest
from tests.unit.cli.fixtures import Run, authority, context, files, home, manager, run

__all__ = ["authority", "context", "files", "home", "manager", "run"]  # fixtures


def build_event(number: int, name: str = "db", **more: object) -> dict[str, object]:
    return {
        "revision": f"1.first.{number}",
        "type": "secret",
        "action": "update",
        "id": "s" * 26,
        "name": name,
        "at": "2026-01-01T00:00:00.000Z",
        "by": "spiffe://lab.example/operator/alice",
        "cause": "secret.rotate",
        "request_id": "r" * 26,
        "attributes": {"version.old": 1, "version.new": 2},
        **more,
    }


def build_revision_marker(number: int) -> dict[str, object]:
    return {"revision": f"1.first.{number}"}


def encode_lines(*lines: Mapping[str, object]) -> bytes:
    return b"".join(json.dumps(line).encode() + b"\n" for line in lines)


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "PAUSE_S", 0.0)


def test_events_warns_if_older_history_is_no_longer_available(
    run: Run, manager: Canned, context: Context
) -> None:
    start = {**build_revision_marker(6), "history_starts": True}
    manager.on(
        "GET /v1/events", (200, encode_lines(start, build_event(7), build_revision_marker(7)))
    )
    done = run("events", "-q")
    assert done.code == 0
    assert done.out == "db\n"
    assert "events up to revision 1.first.6 can no longer be read" in done.err


def test_events_sends_since_and_filters_as_query_parameters(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("GET /v1/events", (200, encode_lines(build_revision_marker(9))))
    assert (
        run("events", "--since", "1.first.3", "--filter", "type=node", "--filter", "name=a/b").code
        == 0
    )
    assert manager.get_only_request().path == "/v1/events?type=node&name=a%2Fb&since=1.first.3"


def test_events_follow_resumes_after_a_disconnect_without_duplicates(
    run: Run, manager: Canned, context: Context
) -> None:
    """If a stream breaks in the middle of a revision, the manager resends that revision's events.
    The command must print them only once.
    """
    gone = (410, {"code": "history_gone", "message": "gone", "retryable": False})
    manager.on(
        "GET /v1/events",
        (
            200,
            encode_lines(
                build_revision_marker(5),
                build_event(6, "one"),
                build_revision_marker(6),
                build_event(7, "two"),
            ),
        ),
        (
            200,
            encode_lines(
                build_revision_marker(6),
                build_event(7, "two"),
                build_event(7, "three"),
                build_revision_marker(7),
            ),
        ),
        gone,
    )
    done = run("events", "--follow", "-q")
    assert done.out == "one\ntwo\nthree\n"
    assert done.code == 1
    assert "gone" in done.err
    assert [request.path.rpartition("since=")[2] for request in manager.requests[1:]] == [
        "1.first.6", "1.first.7",
    ]  # fmt: skip


def test_events_command_prints_an_error_that_the_manager_sends_mid_stream(
    run: Run, manager: Canned, context: Context
) -> None:
    failure = {"error": {"code": "permission_denied", "message": "no more"}}
    manager.on("GET /v1/events", (200, encode_lines(build_revision_marker(5), failure)))
    done = run("events", "--follow")
    assert done.code == 3
    assert "no more" in done.err


def test_events_command_fails_if_the_response_is_truncated(
    run: Run, manager: Canned, context: Context
):
    manager.on("GET /v1/events", (200, encode_lines(build_event(6))))
    done = run("events")
    assert done.code == 1
    assert done.out == ""
    assert "is incomplete" in done.err


def test_events_follow_exits_5_if_no_manager_is_available(
    run: Run, manager: Canned, context: Context
) -> None:
    def unavailable(_request: ReceivedRequest) -> tuple[int, object]:
        return 503, {"code": "unavailable", "message": "try another manager", "retryable": True}

    manager.on("GET /v1/events", unavailable)
    assert run("events", "--follow").code == 5
