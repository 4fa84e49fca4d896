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
    """Yield every day of a bad rotation and up to `further_steps` more, the shortest first."""
    for length, setup in itertools.product(range(further_steps + 1), SETUPS):
        for steps in itertools.product(Step, repeat=length):
            yield Day(setup, (Step.BAD, *steps))
