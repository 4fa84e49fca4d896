"""Operators' scripts keep working, whether the CLI or the manager is upgraded first.

Each release has a script of commands, called a story. Running it on that release alone gives the
expected exit codes and JSON fields, which mixed releases must reproduce.
"""

import json
import re
from typing import Any

import pytest

from tests.harness.release.comparison import (
    PROSE_FIELDS,
    TIMING_FIELDS,
    find_regressions,
    mask_cluster_specifics,
)
from tests.harness.release.releases import NEW, RELEASED, V1, V2, V3, V4, V5, V6, V7, V8, Release
from tests.harness.release.story import LineResult, read_story
from tests.processes.release.fixtures import ClusterFactory


@pytest.mark.parametrize(
    ("earlier", "manager", "commands"),
    [(old, *pair) for old in RELEASED for pair in ((NEW, old), (old, NEW), (NEW, NEW))],
    ids=str,
)
def test_commands_keep_exit_codes_and_json_fields_of_earlier_release(
    filled_cluster: ClusterFactory, earlier: Release, manager: Release, commands: Release
) -> None:
    _, expected = filled_cluster(earlier, earlier)
    actual = filled_cluster(manager, commands)[1][: len(expected)]
    broken = [
        line
        for pair in zip(expected, actual, strict=True)
        for line in _list_breaking_changes(*pair)
    ]
    # A cluster that today's release creates, or whose upgrade it finishes, has today's format.
    formats = f".format is {NEW.store_format} and was {earlier.store_format}"
    broken = [line for line in broken if line != f"strongroom status --format json: {formats}"]
    assert not broken, "\n".join(broken)


@pytest.mark.long
def test_compatibility_test_commands_succeed_on_release_0_2_0_unless_meant_to_fail(
    filled_cluster: ClusterFactory,
):
    """The compatibility tests run one script of CLI commands on several releases, and compare the
    results. A mistyped command would fail in the same way on every release, so those tests would
    pass without checking it.
    """
    _, expected = filled_cluster(V2, V2)
    refused = [result for result in expected[len(read_story(V1)) :] if result.code]
    assert [(result.line.removeprefix("strongroom "), result.code) for result in refused] == [
        ("--context alice secret create unlabelled --generate password", 3),
        ("--context alice secret create over-the-limit --generate hex --label team=blue", 1),
        ("key unlock verify --unlock-key-file carol.key", 1),
        ("sign-on show --format json", 1),
        ("backup verify increment.backup --unlock-key-file bob.key", 1),
        ("--context nightly secret ls", 3),
    ], refused


@pytest.mark.long
def test_compatibility_test_commands_succeed_on_release_0_3_0_unless_meant_to_fail(
    filled_cluster: ClusterFactory,
):
    _, expected = filled_cluster(V3, V3)
    refused = [result for result in expected[-len(read_story(V3)) :] if result.code]
    assert [(result.line.removeprefix("strongroom "), result.code) for result in refused] == [
        ("--context alice node update reserved --reserve team=blue --yes", 3),
        ("secret update confined --confine node.labels.env==prod", 1),
        ("image check $DIGEST --service signed", 1),
        ("backup rights admit team/blue", 1),
    ], refused


@pytest.mark.long
def test_compatibility_test_commands_succeed_on_release_0_4_0_unless_meant_to_fail(
    filled_cluster: ClusterFactory,
):
    _, expected = filled_cluster(V4, V4)
    refused = [result for result in expected[-len(read_story(V4)) :] if result.code]
    assert [(result.line, result.code) for result in refused] == [
        ("strongroom secret rm detached", 1)
    ]


@pytest.mark.long
def test_compatibility_test_commands_succeed_on_release_0_5_0_unless_meant_to_fail(
    filled_cluster: ClusterFactory,
):
    _, expected = filled_cluster(V5, V5)
    refused = [result for result in expected[-len(read_story(V5)) :] if result.code]
    assert [(result.line.removeprefix("strongroom "), result.code) for result in refused] == [
        ("service rollback linked --dry-run", 1),
        ("--context returning secret ls -q", 3),
    ], refused


@pytest.mark.long
def test_compatibility_test_commands_succeed_on_release_0_6_0(
    filled_cluster: ClusterFactory,
):
    _, expected = filled_cluster(V6, V6)
    assert [result for result in expected[-len(read_story(V6)) :] if result.code] == []
    assert any('"repair"' in result.stdout for result in expected[-len(read_story(V6)) :])


@pytest.mark.long
def test_compatibility_test_commands_succeed_on_release_0_7_0_unless_meant_to_fail(
    filled_cluster: ClusterFactory,
):
    _, expected = filled_cluster(V7, V7)
    refused = [result for result in expected[-len(read_story(V7)) :] if result.code]
    assert [result.line for result in refused] == ["strongroom ca rotate root --detach"], refused
    assert "--yes" in refused[0].stderr


def test_compatibility_test_commands_succeed_on_release_0_8_0(filled_cluster: ClusterFactory):
    _, expected = filled_cluster(V8, V8)
    assert [result for result in expected[-len(read_story(V8)) :] if result.code] == []


def _list_breaking_changes(expected: LineResult, actual: LineResult) -> list[str]:
    """Compare the results of one CLI command on two releases, and list the incompatibilities.

    Only changes that would break a user's script count: those in the exit code or in
    machine-readable output.
    """
    if expected.code != actual.code:
        return [f"{actual.line}: exit {actual.code} and not {expected.code}: {actual.stderr}"]
    return [
        f"{actual.line}: {what}"
        for what in find_regressions(
            _parse_output(expected), _parse_output(actual), PROSE_FIELDS | TIMING_FIELDS
        )
    ]


def _parse_output(result: LineResult) -> Any:
    """Return a command's output if it is meant for scripts, or None if it is meant for people.

    JSON and JSON lines are parsed. The output of `-q` and `--content` is returned as text.
    """
    text = mask_cluster_specifics(result.stdout)
    typed = re.sub(r"\$\(.*?\)", "", result.line).split()
    if "json" in typed:
        try:
            return json.loads(text or "null")
        except json.JSONDecodeError:
            return [json.loads(line) for line in text.splitlines()]
    return text if {"-q", "--content"} & set(typed) else None
