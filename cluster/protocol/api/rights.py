"""API operations on access rights that an admin must review.

A *right* is a record that gives access, such as a team's grant or a join token.

A restore can bring back rights that had been removed, and so can a quorum recovery. Both therefore
*suspend* (disable) rights. An admin then either *admits* (enables) or discards each right.

Rights also need a review when the operator who created them is removed. These *leftovers* still
work, and an admin decides whether to keep them.
"""

from collections.abc import Sequence
from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class Right(TypedDict):
    """An access right that an admin must review, such as a recovery key or a team's grant.

    `command` holds the arguments of a suggested `strongroom` command. For a suspended right, the
    command enables it. For a right whose creator was removed, the command deletes it.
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
    """Selects a suspended access right, to be enabled or removed."""

    id: str


class DecidedRight(Written):
    """The response after an admin has enabled or removed a suspended right.

    A group of image signatures counts as one right, and can be too large for one request.
    `remaining` counts the unprocessed signatures. Repeat the request until it is 0.
    """

    id: str
    remaining: int


class Leftover(Right):
    """An object that still gives access after its creator was removed, such as a node.

    Indirect creations count too. Suppose that Alice added the operator Bob. When Alice is removed,
    Bob's nodes also become leftovers.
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
