"""The steps and set-ups of bad days, and their enumeration."""

import itertools
from collections.abc import Iterator
from enum import StrEnum
from typing import NamedTuple, Self


class Step(StrEnum):
    """One event of a day. A *bad* value is one with which the program crashes."""

    BAD = "bad"
    """A rotation to a bad value."""
    GOOD = "good"
    """A rotation to a value that works."""
    URGENT = "urgent"
    """A rotation to a bad value with `--overlap 0s`."""
    ROLLBACK = "rollback"
    """`secret rollback` without `--to`."""
    ADVICE = "advice"
    """The operator types the printed way back, if there is one."""
    PERIOD = "period"
    """The schedule's period passes, and generated values are bad."""
    OTHER = "other"
    """A rotation of the service's other secret."""
    FIX = "fix"
    """The program is corrected, so that it works with every value so far."""
    PROGRAM = "program"
    """The first node's program stops, or starts again."""
    NODE = "node"
    """The first node's agent stops, or starts again. Its files and its program stay."""
    DATABASE = "database"
    """The database stops, or starts again."""
    REGRET = "regret"
    """A good rotation, and a plain rollback once it has ended."""
    TYPED = "typed"
    """The operator types a value: with a hook a new one, and otherwise the first one again."""
    REPEAT = "repeat"
    """The operator stores the current value again."""
    LATE = "late"
    """A rotation to a bad value, with which the program runs for `LATE_CRASH_S` this time."""
    SLOW = "slow"
    """A good rotation. From now on, the first node's program needs `SLOW_STOP_S` to stop."""
    VARIABLES = "variables"
    """A good rotation, after the first node's program was started with `db` in a variable.

    Nothing restarts that program until the day ends, unless it crashes.
    """
    UPDATE = "update"
    """An update of the service that crashes the program, and then a good rotation in stages."""


OPENINGS = (Step.REGRET, Step.TYPED, Step.LATE, Step.SLOW, Step.VARIABLES, Step.UPDATE)
"""The steps that differ most when the program still works. They also begin days of their own."""


class Setup(NamedTuple):
    """The cluster on which a day is played."""

    hook: str
    """A key of `database.DATABASES`."""
    check: str
    """Either `unchecked` or `checked`, which means a health command."""
    nodes: int

    @property
    def has_hook(self) -> bool:
        return self.hook != "no-hook"

    @property
    def has_check(self) -> bool:
        return self.check == "checked"

    def allows(self, step: Step) -> bool:
        """Return False for the steps that differ from `good` only where passwords are revoked."""
        return self.has_hook or step not in {Step.SLOW, Step.VARIABLES}

    def __str__(self) -> str:
        return "/".join(map(str, self))


SETUPS = (
    Setup("no-hook", "unchecked", 1),
    Setup("no-hook", "checked", 1),
    Setup("several", "unchecked", 1),
    Setup("several", "checked", 1),
    Setup("single", "unchecked", 1),
    Setup("single", "checked", 1),
    Setup("several", "unchecked", 2),
    Setup("several", "checked", 2),
)


class Day(NamedTuple):
    """A set-up and its steps, written as in `several/checked/1 bad node advice`."""

    setup: Setup
    steps: tuple[Step, ...]

    @classmethod
    def parse(cls, text: str) -> Self:
        name, *steps = text.split()
        setups = {str(setup): setup for setup in SETUPS}
        if name not in setups:
            raise ValueError(f"there is no set-up {name}")
        return cls(setups[name], tuple(map(Step, steps)))

    def __str__(self) -> str:
        return " ".join((str(self.setup), *self.steps))


def list_days(further_steps: int) -> Iterator[Day]:
    """Yield every day of a bad rotation and up to `further_steps` more, the shortest first.

    In each of these days, one of `OPENINGS` also takes the place of the first two steps.
    """
    for length, setup in itertools.product(range(further_steps + 1), SETUPS):
        for steps in itertools.product(filter(setup.allows, Step), repeat=length):
            yield Day(setup, (Step.BAD, *steps))
            if steps and steps[0] in OPENINGS:
                yield Day(setup, steps)
