"""Progress bars for a rollout, one for each task, as `docker service` draws them."""

from collections.abc import Sequence
from typing import Final

from strongroom.cluster.protocol.api import rollouts as api
from strongroom.cluster.protocol.printable import quote_as_text

BAR: Final = 20
_SHARE: Final = {"pending": 0.0, "released": 0.5}
"""How full a task's progress bar is in each unfinished state, from 0 to 1."""
_FAILED: Final = frozenset({"failed", "unreachable"})


def bars(progress: api.RolloutProgress, heading: str, width: int, height: int) -> list[str]:
    """Return `heading` and one progress bar per task, as lines that fit the screen.

    Failed and unfinished tasks come first, because the screen may be too small for all tasks.
    """
    targets = [target for target in progress["targets"] if target.get("state") != "gone"]
    # The sort is stable: within a state the manager's order stays, so lines do not jump.
    ordered = sorted(targets, key=lambda target: _rank(str(target.get("state"))))
    room = max(height - 2, 1)
    visible = ordered if len(ordered) <= room else ordered[: max(room - 1, 0)]
    lines = [heading, *_task_lines(visible)]
    if len(visible) < len(ordered):
        lines.append(f"... and {len(ordered) - len(visible)} more")
    # One column stays free: a full line would wrap, and `clear_progress` would miss a line.
    return [line[: max(width - 1, 1)] for line in lines]


def _task_lines(targets: Sequence[api.RolloutTarget]) -> list[str]:
    names = [
        f"{target.get('node')} ({target.get('service') or 'another team'})" for target in targets
    ]
    widest = max(map(len, names), default=0)
    return [
        f"{name.ljust(widest)}  {_draw_bar(target)}  {_describe_state(target)}"
        for name, target in zip(names, targets, strict=True)
    ]


def _draw_bar(target: api.RolloutTarget) -> str:
    state = str(target.get("state"))
    if state in _FAILED:
        return f"[{'!' * BAR}]"
    filled = round(_SHARE.get(state, 1.0) * BAR)
    tip = ">" if filled < BAR else ""
    return f"[{('=' * filled + tip).ljust(BAR)}]"


def _describe_state(target: api.RolloutTarget) -> str:
    error = target.get("error")
    return f"{target.get('state')}: {quote_as_text(error)}" if error else str(target.get("state"))


def _rank(state: str) -> int:
    """Return the sort key for a task state: failed tasks come first, and finished tasks last."""
    if state in _FAILED:
        return 0
    return {"released": 1, "pending": 2}.get(state, 3)
