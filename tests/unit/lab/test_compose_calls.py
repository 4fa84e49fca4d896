"""Tests how the Compose demo judges red's calls by the logs of both ends."""

import pytest

from strongroom.lab.compose.calls import CALLER, SERVER, Calls, Line

ANSWERED = (CALLER, "answered by red (red's certificate AA)")
NO_CONNECTION = (CALLER, "no connection: timed out")


def count(*lines: tuple[str, str]) -> Calls:
    calls = Calls()
    for line in lines:
        calls.count(Line(*line))
    return calls


@pytest.mark.parametrize(
    "text",
    ["no connection: timed out", "refused by red (red's certificate AA)", "anything unknown"],
)
def test_call_without_an_answer_counts_as_failed(text: str) -> None:
    assert count(ANSWERED, (CALLER, text)).failed == 1


def test_calls_before_the_first_answer_and_notes_on_files_are_no_failures() -> None:
    uses = (CALLER, "uses red-password version 1 and certificate BB, from tmpfs")
    calls = count(NO_CONNECTION, ANSWERED, uses, (CALLER, "loaded a renewed certificate"))
    assert (calls.answered, calls.failed) == (1, 0)


def test_renewal_needs_a_second_certificate_at_each_end_and_blues_do_not_count() -> None:
    lines = [
        ANSWERED,
        (SERVER, "answered red (red's certificate BB)"),
        (CALLER, "answered by red (red's certificate CC)"),
        (SERVER, "refused blue (blue's certificate DD)"),
    ]
    assert not count(*lines).are_both_renewed
    assert count(*lines, (SERVER, "answered red (red's certificate EE)")).are_both_renewed


def test_answer_to_blue_is_not_taken_for_a_refusal() -> None:
    calls = count((SERVER, "answered blue (blue's certificate DD)"))
    assert (calls.blue_answered, calls.blue_refused) == (1, 0)
