"""API operations on access rights that an admin must review.

These are the rights that a restore has suspended, and the rights that a removed operator created.
"""

from collections.abc import Sequence
from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class Right(TypedDict):
    """An access right that an admin must review, such as a join token or a team's grant.

    `command` is a list of arguments for the `strongroom` program. If a restore suspended the right,
    the command reactivates the right. If a removed operator created the right, the command removes
    the right.
    """

    id: str
    kind: str
    description: str
    command: list[str]


class WaitingRightList(TypedDict):
    """The access rights that are suspended until an admin admits them.

    The entries are ordered so that their `command` fields can be run from first to last.
    """

    rights: list[Right]


class RightChoice(Body):
    """A request to admit or discard the suspended access right that has this `id`."""

    id: str


class DecidedRight(Written):
    """The response to admitting or discarding a suspended access right.

    A right can consist of more image signatures than one request can process. `remaining` is the
    number of signatures not yet processed. Repeat the request until `remaining` is 0.
    """

    id: str
    remaining: int


class Leftover(Right):
    """An object that a removed operator created and that still gives access, such as a token.

    This includes objects created by other operators whom the removed operator had added.
    """

    left_by: str


class LeftoverList(TypedDict):
    """The objects that removed operators created and that still give access.

    The entries are ordered so that their `command` fields can be run from first to last.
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
    """Permanently remove a suspended access right.

    If the right consists of image signatures, the signatures are withdrawn.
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
