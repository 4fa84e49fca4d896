"""Operators' scripts keep working, whether the CLI or the manager is upgraded first.

The story is a script of commands. Running it on the previous release alone gives the expected exit
codes and JSON fields, which today's release and a mix of both must reproduce.
"""

import json
import re
from typing import Any

import pytest

from tests.harness.release.comparison import (
    PROSE_FIELDS,
    TIMING_FIELDS,
    find_layout_regressions,
    find_regressions,
    mask_cluster_specifics,
)
from tests.harness.release.everything import collect_piped_output
from tests.harness.release.releases import MIXED, NEW, PREVIOUS, Release, ReleaseShell
from tests.harness.release.story import LineResult
from tests.processes.release.fixtures import ClusterFactory

REFUSED = [
    ("operator ls", 3),
    ("secret create db-password", 1),
    ("secret create empty", 1),
    ("secret create db-password password.txt typed-by-mistake", 2),
    ("secret inspect nothing", 1),
    ("service create nowhere", 4),
    ("service create web --secret db-password --uid 23100", 1),
    ("secret rm db-password", 1),
    ("config rm app.toml", 1),
    ("service update web --health-cmd /bin/false", 6),
    ("rollout wait", 6),
    ("manager promote n1", 1),
    ("frobnicate", 2),
    ("--context dora secret rotate made", 3),
    ("--context dora token create", 3),
    ("secret create rendered", 2),
    ("store migrate --to sqlite", 2),
    ("service rm nothing", 1),
    ("secret rm pair made", 1),
    ("secret rm pair", 1),
    ("--context alice secret create unlabelled", 3),
    ("--context alice secret create over-the-limit", 1),
    ("key unlock verify --unlock-key-file carol.key", 1),
    ("sign-on show", 1),
    ("backup verify increment.backup", 1),
    ("--context nightly secret ls", 3),
    ("--context alice node update reserved", 3),
    ("secret update confined --confine node.labels.env==prod", 1),
    ("image check $DIGEST --service signed", 1),
    ("backup rights admit team/blue", 1),
    ("secret rm detached", 1),
    ("service rollback linked --dry-run", 1),
    ("--context returning secret ls", 3),
    ("ca rotate root --detach", 1),
]
"""A part of each of the story's commands that is meant to fail, and its exit code."""

PIPED = """\
name: db
labels:
  app: web
versions:
  NUMBER  CREATED AT
  1       today
keep: 1
"""


@pytest.mark.parametrize(("manager", "commands"), [*MIXED, (NEW, NEW)], ids=str)
def test_commands_keep_exit_codes_and_json_fields_of_previous_release(
    filled_cluster: ClusterFactory, manager: Release, commands: Release
) -> None:
    _, expected = filled_cluster(PREVIOUS, PREVIOUS)
    _, actual = filled_cluster(manager, commands)
    broken = [
        line
        for pair in zip(expected, actual, strict=True)
        for line in _list_breaking_changes(*pair)
    ]
    # Today's manager serves only today's store format.
    formats = f": .format is {NEW.store_format} and was {PREVIOUS.store_format}"
    broken = [line for line in broken if not (manager is NEW and line.endswith(formats))]
    assert not broken, "\n".join(broken)


def test_story_succeeds_on_previous_release_unless_meant_to_fail(filled_cluster: ClusterFactory):
    """A mistyped command would fail in the same way on both releases, so the comparison would pass
    without checking it.
    """
    _, expected = filled_cluster(PREVIOUS, PREVIOUS)
    refused = [result for result in expected if result.code]
    assert len(refused) == len(REFUSED), [result.line for result in refused]
    for result, (part, code) in zip(refused, REFUSED, strict=True):
        assert part in result.line, result
        assert result.code == code, result
    assert any('"repair"' in result.stdout for result in expected)


def test_pipes_keep_their_columns_and_keys_at_a_manager_of_the_previous_release(
    filled_cluster: ClusterFactory,
):
    """`test_data_directories.py` compares them after the manager's upgrade."""
    site, _ = filled_cluster(PREVIOUS, PREVIOUS)
    before, now = (
        collect_piped_output(ReleaseShell(site.admin.home, release)) for release in (PREVIOUS, NEW)
    )
    broken = [
        f"{query}: {what}"
        for query in before
        for what in find_layout_regressions(before[query], now[query])
    ]
    assert not broken, "\n".join(broken)


@pytest.mark.parametrize(
    ("old", "new", "is_breaking"),
    [
        ("CREATED AT", "CREATED AT  STATE", False),
        ("keep: 1\n", "keep: 2\nowner: ada\n", False),
        ("keep: 1\n", "keep: 1\nweak: a sentence\n", False),
        ("CREATED AT", "STATE  CREATED AT", True),
        ("CREATED AT", "CREATED", True),
        ("keep: 1", "owner: ada\nkeep: 1", True),
        ("keep: 1\n", "", True),
        ("  app: web", "  tier: 1\n  app: web", True),
    ],
)
def test_comparison_accepts_new_columns_and_keys_only_at_the_end(old, new, is_breaking):
    assert bool(list(find_layout_regressions(PIPED, PIPED.replace(old, new)))) == is_breaking


def test_comparison_tolerates_a_changed_documentation_path_in_a_response():
    before = {"advice": ["reserve 1 node; see docs/old.md"]}
    assert not list(
        find_regressions(before, {"advice": ["reserve 1 node; see docs/new.md#section"]})
    )
    assert list(find_regressions(before, {"advice": ["reserve 2 node; see docs/old.md"]}))
    assert list(find_regressions(before, {"advice": ["reserve 1 node; see "]}))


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
