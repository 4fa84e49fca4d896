"""Shortens a failing sequence of test steps.

The shrinker of Hypothesis is not used, because its many replays are too slow with a real agent.
"""

from collections.abc import Collection, Iterator

from tests.search.node_model.story import replay
from tests.search.node_model.violations import Violation


def shorten(
    steps: list[str], violation: Violation, kinds: Collection[str], replays: int
) -> tuple[list[str], Violation]:
    """Shorten `steps`, which caused `violation`; return the shorter steps and their violation.

    Actions are removed, starting at the end, if the same kind of violation occurs without them.
    `kinds` lists the kinds of violation to check for. `replays` is the maximum number of attempts.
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
