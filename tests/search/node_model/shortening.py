"""Shortens a failing sequence of test steps.

The shrinker of Hypothesis is not used, because its many replays are too slow with a real agent.
"""

from collections.abc import Collection, Iterator

from tests.search.node_model.story import replay
from tests.search.node_model.violations import Violation


def shorten(
    steps: list[str], violation: Violation, kinds: Collection[str], replays: int
) -> tuple[list[str], Violation]:
    """Shorten a failing sequence of steps; return the new steps and their violation.

    The function removes actions and replays the rest, at most `replays` times. A removal is
    accepted if the replay still fails in the same way as `violation`. `kinds` lists the kinds of
    violation that a replay checks for.
    """
    for size in (16, 6, 2, 1, 1):
        end = len(list(_list_actions(steps)))
        while end > 0 and replays > 0:
            actions = list(_list_actions(steps))
            start = max(min(end, len(actions)) - size, 0)
            remaining: dict[int, list[str]] = {}
            for number, action in actions[:start] + actions[end:]:
                remaining.setdefault(number, []).append(action)
            played, found = replay([" + ".join(step) for step in remaining.values()], kinds)
            if found and found.kind == violation.kind:
                steps, violation = played, found
            end, replays = start, replays - 1
    return steps, violation


def _list_actions(steps: list[str]) -> Iterator[tuple[int, str]]:
    for number, step in enumerate(steps):
        for action in step.split("+"):
            yield number, action.strip()
