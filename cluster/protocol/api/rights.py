"""API operations on access rights that an admin must review.

A *right* is a record that gives access, such as a team's grant or a join token. Rights need a
review in two cases:

A restore or quorum recovery can bring back rights that had been removed. So it *suspends*
(disables) rights, until an admin *admits* (enables) or discards each of them.

When an operator is removed, the rights that they created still work. An admin keeps or removes each
of these *leftovers*.
"""

from collections.abc import Sequence
from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class Right(TypedDict):
    """An access right that an admin must review, such as a join token or a team's grant.

    `command` is a suggested `strongroom` command, as a list of arguments. If a restore disabled the
    right, the command enables it again. If a removed operator left the right behind, the command
    removes it.
    """

    id: str
    kind: str
    description: str
    command: list[str]


class WaitingRightList(TypedDict):
    """The access rights that a restore or quorum recovery has disabled.

    Each entry has a command that enables the right again. Run the commands in the listed order.
    """

    rights: list[Right]


class RightChoice(Body):
    """A request to enable or remove a right that a restore or quorum recovery disabled."""

    id: str


class DecidedRight(Written):
    """The response after an admin has enabled or removed a suspended right.

    One request is normally enough. The exception is image signatures: an admin decides on a whole
    group at once, but one request processes only a limited number. `remaining` counts the
    unprocessed signatures. Repeat the request until `remaining` is 0.
    """

    id: str
    remaining: int


class Leftover(Right):
    """An object that still gives access after its creator was removed, such as a join token.

    This also applies indirectly. If Alice added the operator Bob and is then removed, the objects
    that Bob created are Alice's leftovers too.
    """

    left_by: str


class LeftoverList(TypedDict):
    """The objects that removed operators created and that still give access.

    Each entry has a command that removes the object. Run the commands in the listed order.
    """

    leftovers: list[Leftover]


class LeftoverChoice(Body):
    """A request to keep leftovers: objects of a removed operator that still give access.

    `operator` names the removed operator. `ids` selects the leftovers to keep, and an empty list
    selects them all.
    """

    operator: str
    ids: Sequence[str] = ()


class AcceptedLeftovers(Written):
    """A removed operator's name, and how many of their leftovers the admin chose to keep."""

    name: str
    accepted: int


@operation("GET", "/v1/waiting-rights")
def list_waiting_rights() -> WaitingRightList:
    """List the rights that a restore or a quorum recovery has suspended."""


@operation("POST", "/v1/waiting-rights/admit")
def admit_right(*, body: RightChoice) -> DecidedRight:
    """Reactivate a right that a restore or quorum recovery suspended."""


@operation("POST", "/v1/waiting-rights/discard")
def discard_right(*, body: RightChoice) -> DecidedRight:
    """Permanently remove a right that a restore or quorum recovery suspended.

    For a group of image signatures, this withdraws all signatures in the group.
    """


@operation("GET", "/v1/leftovers")
def list_leftovers(*, operator: str = "") -> LeftoverList:
    """List the objects that removed operators created and that still give access.

    Objects that an admin has chosen to keep are omitted. `operator` limits the list to the objects
    of one removed operator.
    """


@operation("POST", "/v1/leftovers/accept")
def accept_leftovers(*, body: LeftoverChoice) -> AcceptedLeftovers:
    """Keep objects that a removed operator created, and stop warning about them."""
