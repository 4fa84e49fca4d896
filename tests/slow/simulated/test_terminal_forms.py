"""Replays the transcripts on a terminal, and looks for forms that only a program should get."""

import re

import pytest

from tests.harness.transcripts.files import TRANSCRIPTS, read_commands
from tests.harness.transcripts.terminal import WIDTH, show_on_terminal

BLEMISHES = {
    "an ISO timestamp": r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d",
    "a SPIFFE id": "spiffe://",
    "a plural after 1": r"(?<![\d.,])\b1 (hours|uses|chains|replicas|of the KEYs to import are)\b",
    "a count of nothing": "0 of 0 nodes",
    "a size or duration as a raw number": r"\d{4} (bytes|seconds)",
    "an internal term": r"in step [a-z]|\bspec \d|key epoch \d|audit links",
    "a word that a command has cut off from its sentence": r"(?m)^  \w+:?\n    strongroom ",
    "a command that cuts its sentence": r"[^:\n]\n    strongroom ",
    "a line that is too long, and is no command": (
        rf"(?m)^(?=.{{{WIDTH + 1}}})(?!.*(strongroom |sha256:|/dev/shm|/tmp))\s*\S+ .*"
    ),
}
IN_THE_GATE = {"ca", "hook", "node_eviction", "rollout", "secret", "service", "status", "token"}


def list_blemishes(screen):
    found = ((kind, re.search(pattern, screen)) for kind, pattern in BLEMISHES.items())
    return [f"{kind}: {match[0]!r}" for kind, match in found if match]


@pytest.mark.parametrize(
    "path",
    [
        pytest.param(path, id=path.stem, marks=() if path.stem in IN_THE_GATE else pytest.mark.long)
        for path in TRANSCRIPTS
    ],
)
def test_terminal_shows_no_machine_forms(path):
    blemishes = {
        shown.command: found
        for shown in show_on_terminal(path)
        if (found := list_blemishes(shown.screen))
    }
    assert blemishes == {}


def test_search_finds_the_machine_forms_of_a_pipe_and_planted_blemishes():
    piped = "\n".join(
        line for path in TRANSCRIPTS for _, out in read_commands(path) for line in out
    )
    cut = "error: it failed; run\n    strongroom status\n  and\n    strongroom node ls\n"
    planted = "at most 1 hours, on 0 of 0 nodes, 7200 seconds, in step confirm"
    assert len(list_blemishes(f"{piped}\n{cut}\n{planted}")) == len(BLEMISHES)


def test_terminal_gets_help_for_mistakes_and_names_in_advice(tmp_path):
    path = tmp_path / "week.txt"
    commands = (
        "cluster nodes=2",
        "strongroom secret",
        "strongroom secret inspect nothing",
        "strongroom secret create db --keep many",
        "strongroom secret create db --generate hex",
        "strongroom service create web --secret db --global",
        "strongroom service ps web",
        "stop n2",
        "printf two | strongroom secret rotate db --canary 1 --monitor 0s --timeout 5m",
        "strongroom secret ls",
        "strongroom node evict n1 --rotate",
        "strongroom secret update db --rotate-every 30d --generate hex",
    )
    path.write_text("".join(f"$ {command}\n" for command in commands))
    bare, missing, mistyped, _, _, tasks, _, listed, eviction, scheduled = show_on_terminal(path)
    assert bare.code == 2
    assert re.search(r"(?m)^ +rotate +\w+", bare.screen)
    assert "request" not in missing.screen
    assert "--help" not in mistyped.screen
    assert "least loaded" not in tasks.screen
    assert listed.screen.split()[-1] == "paused"
    assert "`strongroom secret rotate db FILE`" in eviction.screen
    assert re.search(r"the next rotation is at \d{4}-\d\d-\d\d \d\d:\d\d", scheduled.screen)
