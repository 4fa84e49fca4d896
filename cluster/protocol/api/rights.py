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

    `command` has the arguments of a `strongroom` command. For a right that a restore disabled, the
    command enables it again. For a right that a removed operator created, the command removes it.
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
    """The response to enabling or removing a right that a restore or recovery disabled.

    A whole group of image signatures is reviewed as one right, and a large group takes several
    requests. `remaining` counts the signatures that are left. Repeat the request until it is 0.
    """

    id: str
    remaining: int


class Leftover(Right):
    """An object that a removed operator created and that still gives access, such as a token.

    If the removed operator had added other operators, their objects count too.
    """

    left_by: str


class LeftoverList(TypedDict):
    """The objects that removed operators created and that still give access.

    Each entry has a command that removes the object. Run the commands in the listed order.
    """

    leftovers: list[Leftover]


class LeftoverChoice(Body):
    """A request to keep objects that a removed operator created and that still give access.

    `ids` selects the objects. If `ids` is empty, all such objects of `operator` are selected.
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
