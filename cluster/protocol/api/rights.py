"""Rights that need an admin's decision: after a restore, and after an operator was removed."""

from collections.abc import Sequence
from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class Right(TypedDict):
    """Something that gives access. `command` has the words after `strongroom` that admit it, or
    for a leftover, that remove it."""

    id: str
    kind: str
    description: str
    command: list[str]


class WaitingRightList(TypedDict):
    """The rights that wait, in an order in which their commands work."""

    rights: list[Right]


class RightChoice(Body):
    """A right that waits, by its id."""

    id: str


class DecidedRight(Written):
    """A right that was admitted or discarded. Repeat the request while `remaining` is not 0: it
    counts the signatures that did not fit into this one."""

    id: str
    remaining: int


class Leftover(Right):
    """What a removed operator made, directly or through operators that they added."""

    left_by: str


class LeftoverList(TypedDict):
    """The leftovers, in an order in which their commands work."""

    leftovers: list[Leftover]


class LeftoverChoice(Body):
    """Leftovers of a removed operator; without `ids`, all of them."""

    operator: str
    ids: Sequence[str] = ()


class AcceptedLeftovers(Written):
    """A removed operator, and how many of their leftovers were accepted."""

    name: str
    accepted: int


@operation("GET", "/v1/waiting-rights")
def list_waiting_rights() -> WaitingRightList:
    """List the rights that a restore or a quorum recovery has suspended."""


@operation("POST", "/v1/waiting-rights/admit")
def admit_right(*, body: RightChoice) -> DecidedRight:
    """Put a suspended right in force again."""


@operation("POST", "/v1/waiting-rights/discard")
def discard_right(*, body: RightChoice) -> DecidedRight:
    """Remove a suspended right for good. Signatures are withdrawn."""


@operation("GET", "/v1/leftovers")
def list_leftovers(*, operator: str = "") -> LeftoverList:
    """List what removed operators, or one of them, made that still gives access, and that no admin
    has accepted."""


@operation("POST", "/v1/leftovers/accept")
def accept_leftovers(*, body: LeftoverChoice) -> AcceptedLeftovers:
    """Retain what a removed operator made: it is no longer listed or reported."""
