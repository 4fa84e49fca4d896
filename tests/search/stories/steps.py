"""Generates random test steps, converts them to and from text, and shortens failing sequences."""

import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from tests.search.stories.actions import ACTIONS

_ALWAYS: Final = frozenset({
    "rotate_generated", "pass_time", "start_redis", "join", "activate", "create_backup", "admit",
    "discard_lost", "fail_manager", "repair_manager", "repair_nodes", "toggle_lease",
})  # fmt: skip
ON_PROCESSES: Final = {name: action.weight for name, action in ACTIONS.items() if action.weight}
SIMULATED: Final = {
    "rotate_generated": 12, "rotate_by_hand": 6, "roll_back": 6, "give_up": 3, "set_overlap": 1,
    "set_keep": 1, "prune": 2, "pin": 8, "remove_service": 2, "evict": 4, "join": 8, "drain": 2,
    "activate": 6, "change_grant": 5, "toggle_member": 3, "toggle_reservation": 5,
    "toggle_confinement": 6, "toggle_guest": 5, "borrow_label": 2, "restart_agent": 2,
    "stop_redis": 1, "start_redis": 10, "pass_time": 2, "toggle_lease": 2, "fail_manager": 16,
    "repair_manager": 14, "lose_majority": 2, "toggle_slow_disks": 1, "fail_nodes": 7,
    "repair_nodes": 16, "wait": 5, "interrupt_manager": 5, "fail_site": 2,
}  # fmt: skip
"""The relative frequency of each action in `make simulate`.

Actions that need etcd, the admin socket or child processes are left out.
"""
_THEMES: Final = (
    {"pin", "toggle_confinement", "toggle_reservation", "roll_back"},
    {"fail_manager", "repair_manager", "interrupt_manager", "fail_site", "repair_nodes"},
    {"change_grant", "toggle_member", "toggle_guest", "prune", "rotate_by_hand"},
    {"fail_nodes", "rotate_generated", "evict", "wait"},
)
"""Groups of related actions for `make simulate`.

Each test sequence favours one group, whose actions get four times their normal frequency.
"""


@dataclass(frozen=True)
class Step:
    action: str
    arguments: tuple[tuple[str, str], ...] = ()

    def __str__(self) -> str:
        """Return the step as text for `--replay`, without arguments that have their default."""
        choices = ACTIONS[self.action].choices
        given = (f"{name}={value}" for name, value in self.arguments if value != choices[name][0])
        return " ".join([self.action, *given])


def format_steps(steps: Sequence[Step]) -> str:
    return "; ".join(map(str, steps))


def parse_steps(text: str) -> list[Step]:
    """Parse `text` as written by `format_steps`. Raises ValueError if it is invalid."""
    steps = []
    for name, *words in filter(None, map(str.split, text.split(";"))):
        if name not in ACTIONS:
            raise ValueError(f"no action {name}; there are {', '.join(ACTIONS)}")
        choices = ACTIONS[name].choices
        arguments = {key: values[0] for key, values in choices.items()}
        for word in words:
            key, _, value = word.partition("=")
            if value not in choices.get(key, ()):
                raise ValueError(f"{name} does not take {word}, but {dict(choices)}")
            arguments[key] = value
        steps.append(Step(name, tuple(arguments.items())))
    return steps


def draw_steps(
    seed: int, without: Sequence[str] = (), table: Mapping[str, int] = ON_PROCESSES
) -> Iterator[Step]:
    """Yield an endless sequence of random test steps, determined by `seed`.

    `table` has the relative frequency of each action. The actions in `without` are never chosen.

    Each sequence also omits a random set of actions, and favours one secret. This makes long chains
    of related steps more likely (Groce et al., "Swarm Testing", ISSTA 2012).
    """
    draws = random.Random(seed)
    theme = _THEMES[seed % len(_THEMES)] if table is SIMULATED else set()
    names = [name for name in table if draws.random() < 0.65 or name in _ALWAYS | theme]
    names = [name for name in names if name not in without]
    weights = [table[name] * (4 if name in theme else 1) for name in names]
    preferred = draws.choice(("db", "db", "db", "cache", "cache", "api-key", "cookie"))
    # By chance, only one story in a hundred stores a stolen value again; a run plays only dozens.
    stores_stolen_value = table is ON_PROCESSES and seed % 3 == 0 and "rotate_by_hand" in names
    if "toggle_lease" in names:
        yield from parse_steps("toggle_lease secret=api-key")  # so that most faults meet a lease
    while True:
        (name,) = draws.choices(names, weights)
        arguments = {key: draws.choice(values) for key, values in ACTIONS[name].choices.items()}
        if "secret" in arguments and draws.random() < 0.7:
            arguments["secret"] = preferred
        yield Step(name, tuple(arguments.items()))
        if name == "evict" and stores_stolen_value:
            for value in ("current", "new", "earlier"):
                yield from parse_steps(f"rotate_by_hand secret=api-key value={value}")


def shrink(
    steps: Sequence[Step], replay: Callable[[Sequence[Step]], Sequence[Step] | None], tries: int
) -> list[Step]:
    """Shorten and simplify the failing sequence `steps`, with at most `tries` calls of `replay`.

    `replay` runs a candidate sequence. If the original failure occurs again, it returns the steps
    that ran. Otherwise it returns None.
    """
    best, tried = list(steps), {tuple(steps)}
    size = len(best)
    while len(tried) <= tries:
        untried = (
            reduction
            for reduction in _list_reductions(best, size)
            if reduction[0] and tuple(reduction[0]) not in tried
        )
        candidate, size = next(untried, ([], 0))
        if not candidate:
            break
        tried.add(tuple(candidate))
        if (failing := replay(candidate)) is not None:
            best = list(failing)
    return best


def _list_reductions(steps: list[Step], size: int) -> Iterator[tuple[list[Step], int]]:
    """Yield shorter or simpler variants of the failing `steps`, for `shrink` to try.

    Most variants leave out a block of consecutive steps. Long blocks are tried first, and `size` is
    the maximum length. Each variant comes with its block length, which the caller can pass as the
    next `size`.
    """
    last = len(steps) - 1  # the step that showed the failure stays
    for secret in _find_last_secret(steps):
        named = [step for step in steps[:last] if ("secret", secret) in step.arguments]
        yield [*named, steps[last]], size
        yield [step for step in steps if dict(step.arguments).get("secret", secret) == secret], size
    size = min(size, max(last // 2, 1))
    while size:
        for start in range(0, last, size):
            yield steps[:start] + steps[min(start + size, last) :], size
        size //= 2
    for index, step in enumerate(steps):
        for simpler in _simplify_step(step):
            yield [*steps[:index], simpler, *steps[index + 1 :]], 1


def _find_last_secret(steps: Sequence[Step]) -> list[str]:
    """Return the last secret mentioned in `steps`, as a list of at most one name.

    A failure at the end of `steps` most likely involves that secret.
    """
    named = (dict(step.arguments).get("secret") for step in reversed(steps))
    return list(filter(None, named))[:1]


def _simplify_step(step: Step) -> Iterator[Step]:
    choices = ACTIONS[step.action].choices
    for name in ("by", "overlap"):
        if name in choices:
            arguments = {**dict(step.arguments), name: choices[name][0]}
            yield replace(step, arguments=tuple(arguments.items()))
