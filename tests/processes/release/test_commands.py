"""What operators and their scripts type goes on working, whichever side is upgraded first.

The stories are typed with the commands of each release at managers of each release. An earlier
release by itself says what it promised: the exit codes, and every field of the answers in JSON.
"""

import json
import re
from typing import Any

import pytest

from tests.harness.release.comparison import COUNTS, WORDS, lost, without_own
from tests.harness.release.releases import NEW, RELEASED, V1, V2, V3, V4, V5, V6, V7, Release
from tests.harness.release.story import Told, lines
from tests.processes.release.fixtures import Tellings


@pytest.mark.parametrize(
    ("earlier", "manager", "commands"),
    [(one, *pair) for one in RELEASED for pair in ((NEW, one), (one, NEW), (NEW, NEW))],
    ids=str,
)
def test_every_command_answers_as_an_earlier_release_did(
    told: Tellings, earlier: Release, manager: Release, commands: Release
) -> None:
    _, promised = told(earlier, earlier)
    given = told(manager, commands)[1][: len(promised)]
    broken = [one for pair in zip(promised, given, strict=True) for one in _broken(*pair)]
    # A cluster that today's release creates, or whose upgrade it finishes, has today's format.
    formats = f".format is {NEW.store_format} and was {earlier.store_format}"
    broken = [one for one in broken if one != f"strongroom status --format json: {formats}"]
    assert not broken, "\n".join(broken)


@pytest.mark.long
def test_the_story_of_0_2_0_is_refused_only_where_it_means_to_be(told: Tellings) -> None:
    """A mistyped line would fail with every release, and so compare as equal."""
    _, promised = told(V2, V2)
    refused = [one for one in promised[len(lines(V1)) :] if one.code]
    assert [(one.line.removeprefix("strongroom "), one.code) for one in refused] == [
        ("--context alice secret create unlabelled --generate password", 3),
        ("--context alice secret create over-the-limit --generate hex --label team=blue", 1),
        ("key unlock verify --unlock-key-file carol.key", 1),
        ("sign-on show --format json", 1),
        ("backup verify increment.backup --unlock-key-file bob.key", 1),
        ("--context nightly secret ls", 3),
    ], refused


@pytest.mark.long
def test_the_story_of_0_3_0_is_refused_only_where_it_means_to_be(told: Tellings) -> None:
    _, promised = told(V3, V3)
    refused = [one for one in promised[-len(lines(V3)) :] if one.code]
    assert [(one.line.removeprefix("strongroom "), one.code) for one in refused] == [
        ("--context alice node update reserved --reserve team=blue --yes", 3),
        ("secret update confined --confine node.labels.env==prod", 1),
        ("image check $DIGEST --service signed", 1),
        ("backup rights admit team/blue", 1),
    ], refused


@pytest.mark.long
def test_the_story_of_0_4_0_is_refused_only_where_it_means_to_be(told: Tellings) -> None:
    _, promised = told(V4, V4)
    refused = [one for one in promised[-len(lines(V4)) :] if one.code]
    assert [(one.line, one.code) for one in refused] == [("strongroom secret rm detached", 1)]


@pytest.mark.long
def test_the_story_of_0_5_0_is_refused_only_where_it_means_to_be(told: Tellings) -> None:
    _, promised = told(V5, V5)
    refused = [one for one in promised[-len(lines(V5)) :] if one.code]
    assert [(one.line.removeprefix("strongroom "), one.code) for one in refused] == [
        ("service rollback linked --dry-run", 1),
        ("--context returning secret ls -q", 3),
    ], refused


@pytest.mark.long
def test_the_story_of_0_6_0_succeeds_and_shows_a_repair(told: Tellings) -> None:
    _, promised = told(V6, V6)
    assert [result for result in promised[-len(lines(V6)) :] if result.code] == []
    assert any('"repair"' in result.stdout for result in promised[-len(lines(V6)) :])


def test_the_story_of_0_7_0_is_refused_only_where_it_means_to_be(told: Tellings) -> None:
    _, promised = told(V7, V7)
    refused = [result for result in promised[-len(lines(V7)) :] if result.code]
    assert [result.line for result in refused] == ["strongroom ca rotate root --detach"], refused
    assert "--yes" in refused[0].stderr


def _broken(promised: Told, given: Told) -> list[str]:
    """Return what a script that reads one answer would trip over."""
    if promised.code != given.code:
        return [f"{given.line}: exit {given.code} and not {promised.code}: {given.stderr}"]
    return [
        f"{given.line}: {what}" for what in lost(_answer(promised), _answer(given), WORDS | COUNTS)
    ]


def _answer(told: Told) -> Any:
    """Return what a script reads: JSON, one object or one a line, or bare names and contents."""
    text = without_own(told.stdout)
    typed = re.sub(r"\$\(.*?\)", "", told.line).split()
    if "json" in typed:
        try:
            return json.loads(text or "null")
        except json.JSONDecodeError:
            return [json.loads(line) for line in text.splitlines()]
    return text if {"-q", "--content"} & set(typed) else None
