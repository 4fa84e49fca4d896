"""Replays some transcripts on three managers that lose responses, or that lag.

The part `simulation` replays the other transcripts.
"""

import asyncio
import secrets

import pytest
from msgspec.structs import replace

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.control.requests import _Attempt
from tests.harness.transcripts.three_managers import (
    GATE,
    LaggingShell,
    LosingShell,
    judge,
    list_differences,
)

BY_NAME = {path.stem: path for path in GATE}


@pytest.mark.parametrize("trouble", [LosingShell, LaggingShell])
@pytest.mark.parametrize("path", GATE, ids=lambda path: path.stem)
def test_trouble_changes_no_exit_code_and_not_the_final_state(path, trouble):
    judge(path, trouble)


def test_judge_finds_a_manager_that_responds_without_a_barrier(monkeypatch):
    def plant():
        monkeypatch.setattr(Edge, "barrier", lambda _edge: asyncio.sleep(0, result=True))

    found = "\n".join(list_differences(BY_NAME["two_operators"], LaggingShell, plant))
    assert "`strongroom secret ls -q --context ben` exits with 0 instead of 3" in found
    assert "gains file web/payroll" in found


def test_judge_finds_a_manager_that_applies_a_repeated_write_twice(monkeypatch):
    make = _Attempt._make_request_record

    def forget_request(attempt, *arguments):
        record = make(attempt, *arguments)
        return replace(record, id=secrets.token_hex(13))

    def plant():
        monkeypatch.setattr(_Attempt, "_make_request_record", forget_request)

    found = "\n".join(list_differences(BY_NAME["token"], LosingShell, plant))
    assert "gains join-token" in found
