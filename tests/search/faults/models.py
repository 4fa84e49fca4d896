"""Sequential models of secrets, services and nodes, for the linearizability checker.

A model says how an object behaves if its operations run one at a time. A *step function* takes the
object's state and an operation, and returns the next state. It returns IMPOSSIBLE if the
operation's recorded response contradicts the state. This module does no I/O.
"""

from collections.abc import Callable
from typing import Final, Literal

from tests.search.faults.history import Operation

State = tuple[int, str, str] | None
"""The state of one object in the model; None if the object does not exist.

The tuple is (version number, current content, previous content). A rollback restores the previous
content.
"""
IMPOSSIBLE: Final = "impossible"
Step = Callable[[State, Operation], "State | Literal['impossible']"]


def step(state: State, operation: Operation) -> State | Literal["impossible"]:
    """Apply `operation` to `state`, and return the new state.

    Returns IMPOSSIBLE if the operation's recorded response contradicts `state`.
    """
    return _STEPS[operation.action](state, operation)


def _create(state: State, operation: Operation) -> State | Literal["impossible"]:
    if operation.outcome == "fail":
        return state if operation.error != "already_exists" or state is not None else IMPOSSIBLE
    return (1, operation.argument, "") if state is None else IMPOSSIBLE


def _inherit(state: State, operation: Operation) -> State | Literal["impossible"]:
    """Model a restore, in which an object inherits its state from the backup.

    `operation` carries that state, and the earlier `state` is ignored.
    """
    return None if operation.result is None else (operation.result, operation.argument, "")


def _write(state: State, operation: Operation) -> State | Literal["impossible"]:
    """Model a secret's rotation or a service's update.

    A successful response must contain the next version or spec number.
    """
    if operation.outcome == "fail":
        return _check_refusal(state, operation)
    if state is None or operation.expected not in {None, state[0]}:
        return IMPOSSIBLE
    number = max(state[0] + 1, operation.least)
    if operation.outcome == "ok" and operation.result != number:
        return IMPOSSIBLE
    return (number, operation.argument, state[1])


def _rollback(state: State, operation: Operation) -> State | Literal["impossible"]:
    if operation.outcome == "fail":
        return _check_refusal(state, operation)
    if state is None or not state[2]:
        return IMPOSSIBLE
    number = state[0] + 1
    if operation.outcome == "ok" and operation.result != number:
        return IMPOSSIBLE
    return (number, state[2], state[1])


def _restore(state: State, operation: Operation) -> State | Literal["impossible"]:
    """Model a secret's rollback: the previous value becomes primary, and no version is added."""
    if operation.outcome == "fail":
        return _check_refusal(state, operation)
    if state is None or not state[2]:
        return IMPOSSIBLE
    return (state[0], state[2], state[1])


def _check_refusal(state: State, operation: Operation) -> State | Literal["impossible"]:
    match operation.error:
        case "stale_version":
            # A write without a compare is retried only a few times, and may lose every race.
            holds = operation.expected is None or state is None or operation.expected != state[0]
        case code if code.endswith("_not_found"):
            holds = state is None
        case "conflict":
            # A rotation is refused too while too many versions are active.
            wants_before = operation.action in {"rollback", "restore"}
            holds = not wants_before or state is None or not state[2]
        case _:
            holds = True
    return state if holds else IMPOSSIBLE


def _assign(state: State, operation: Operation) -> State | Literal["impossible"]:
    """Model a write that overwrites an unversioned value, such as a node's label."""
    return state if operation.outcome == "fail" else (0, operation.argument, "")


def _remove(state: State, operation: Operation) -> State | Literal["impossible"]:
    if operation.outcome == "fail":
        return _check_refusal(state, operation)
    return None if state is not None else IMPOSSIBLE


def _read(state: State, operation: Operation) -> State | Literal["impossible"]:
    if operation.outcome != "ok":
        return state
    if state is None:
        return state if operation.result is None else IMPOSSIBLE
    right_content = operation.value in {"", state[1]}
    return state if operation.result == state[0] and right_content else IMPOSSIBLE


def _issue(state: State, operation: Operation) -> State | Literal["impossible"]:
    """Model a node's request for a secret: the node must get the secret's current value."""
    if operation.outcome != "ok":
        return state
    return state if state is not None and operation.value == state[1] else IMPOSSIBLE


_STEPS: Final[dict[str, Step]] = {
    "create": _create,
    "inherit": _inherit,
    "rotate": _write,
    "update": _write,
    "rollback": _rollback,
    "assign": _assign,
    "remove": _remove,
    "read": _read,
    "issue": _issue,
    "restore": _restore,
}
