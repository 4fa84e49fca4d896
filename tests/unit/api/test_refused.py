"""The event `request.limited` names callers who exceed a limit, but cannot flood the log."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import pytest
import structlog

from strongroom.cluster.api.refused import LOG_INTERVAL_S, MAX_LOGGED_CALLERS, LimitedLog, Refused
from strongroom.cluster.protocol.identity import Kind
from tests.harness.fakes.clock import ManualClock
from tests.unit.api.lab import build_caller

pytestmark = pytest.mark.threat("T-16")


class CapturedLog:
    """Holds a `LimitedLog`, which logs callers that exceed an API limit, and the log events that it
    has written.
    """

    def __init__(self, events: Sequence[Mapping[str, Any]]) -> None:
        self.clock = ManualClock()
        self.log = LimitedLog(self.clock, "api")
        self.events = events

    def note_refusal(
        self, name: str, why: Refused = Refused.RATE, address: str = "10.0.0.1"
    ) -> None:
        caller = build_caller(Kind.OPERATOR, name) if name else None
        self.log.note(caller, address, why)

    @property
    def names(self) -> list[str]:
        return [event["caller"].rpartition("/")[2] for event in self.events]


@pytest.fixture
def captured() -> Iterator[CapturedLog]:
    with structlog.testing.capture_logs() as events:
        yield CapturedLog(events)


def test_throttled_caller_is_logged_with_address_and_reason(captured: CapturedLog) -> None:
    captured.note_refusal("ada", Refused.SESSIONS, "10.0.0.9")
    assert captured.events == [
        {
            "event": "request.limited", "log_level": "warning", "listener": "api",
            "caller": "spiffe://lab.example/operator/ada", "address": "10.0.0.9",
            "reason": "sessions",
        }
    ]  # fmt: skip


def test_throttled_caller_is_logged_once_a_minute_whatever_the_reason(captured: CapturedLog):
    for _ in range(100):
        captured.note_refusal("ada")
        captured.note_refusal("bob", Refused.SESSIONS)
    assert captured.names == ["ada", "bob"]
    captured.clock.advance(LOG_INTERVAL_S - 0.1)
    captured.note_refusal("ada", Refused.CONCURRENCY)
    assert captured.names == ["ada", "bob"]
    captured.clock.advance(0.1)
    captured.note_refusal("ada", Refused.CONCURRENCY)
    captured.note_refusal("ada")
    assert captured.names == ["ada", "bob", "ada"]


def test_continuously_throttled_caller_is_logged_again_each_minute(captured: CapturedLog) -> None:
    for _ in range(180):
        captured.note_refusal("ada")
        captured.clock.advance(1.0)
    assert captured.names == ["ada"] * 3


def test_throttled_anonymous_callers_are_not_logged(captured: CapturedLog) -> None:
    captured.note_refusal("")
    assert captured.events == []


def test_number_of_logged_callers_per_minute_is_bounded(captured: CapturedLog) -> None:
    """To log each rate-limited caller only once a minute, the manager remembers logged callers in a
    table of fixed size. When the table is full, further callers are not logged. Evicting entries
    instead would let the same callers be logged again and again.
    """
    for _ in range(2):
        for number in range(MAX_LOGGED_CALLERS + 100):
            captured.note_refusal(f"o{number}")
    assert captured.names == [f"o{number}" for number in range(MAX_LOGGED_CALLERS)]
    assert len(captured.log._logged_at_s) == MAX_LOGGED_CALLERS
    captured.clock.advance(LOG_INTERVAL_S)
    captured.note_refusal("late")
    assert captured.names[-1] == "late"
    assert len(captured.log._logged_at_s) == 1


def test_logging_of_throttled_callers_is_rate_limited_separately_for_each_caller(
    captured: CapturedLog,
):
    captured.note_refusal("ada")
    captured.clock.advance(LOG_INTERVAL_S / 2)
    captured.note_refusal("bob")
    captured.clock.advance(LOG_INTERVAL_S / 2)
    captured.note_refusal("ada")
    captured.note_refusal("bob")
    assert captured.names == ["ada", "bob", "ada"]
