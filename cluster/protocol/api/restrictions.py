"""API operations that limit a node to certain services, or a secret to certain nodes."""

from collections.abc import Sequence
from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class RestrictionChange(Body):
    """A request to change which services a node accepts, or which nodes may get a secret.

    For a node, `add` and `remove` list service labels as `KEY=VALUE`. For a secret, they list node
    constraints.
    """

    add: Sequence[str] = ()
    remove: Sequence[str] = ()
    confirmed: bool = False
    """Whether the operator has confirmed the change.

    Must be true if the preview of the change has `needs_confirmation` set.
    """


class AffectedTask(TypedDict):
    """A task that a change stops, so that the node loses the service's files."""

    service: str
    node: str
    is_connected: bool
    """Whether the task's node is connected to a manager.

    A disconnected node keeps the task's files until it reconnects or the files' lease ends.
    """


class RestrictionImpact(Written):
    """The effects of changing which services or secrets a node may have.

    It lists the tasks that the change stops, and the services and nodes that still have access.
    """

    tasks: list[AffectedTask]
    hidden_tasks: int
    """The number of tasks omitted from `tasks` because the caller may not see their services."""
    tagged_services: list[str]
    """Other teams' services that could still run on the node after it is reserved.

    A reserved node accepts every service with a certain label. These services already have that
    label, although an operator who controls them has no rights to it.
    """
    retaining_nodes: list[str]
    """The nodes that keep files which the change would otherwise remove.

    These files contain lost versions, which a restored backup lacks. They stay until an admin
    discards the lost versions.
    """
    needs_confirmation: bool


class Reservation(RestrictionImpact):
    """The result of changing a node's reservation.

    The node accepts only services that have at least one of the labels in `reserved_for`.
    """

    name: str
    reserved_for: list[str]


class Confinement(RestrictionImpact):
    """The result of changing which nodes may get a secret.

    A node gets the secret only if the node satisfies every constraint in `confined_to`.
    """

    name: str
    confined_to: list[str]
    fits_any_node: bool


@operation("POST", "/v1/nodes/{name}/reservation/preview")
def preview_reservation(name: str, *, body: RestrictionChange) -> Reservation:
    """Show which tasks a change of a node's reservation would end. Nothing is changed."""


@operation("PATCH", "/v1/nodes/{name}/reservation")
def update_reservation(name: str, *, body: RestrictionChange) -> Reservation:
    """Reserve a node for services with a given label, or end the reservation."""


@operation("POST", "/v1/secrets/{name}/confinement/preview")
def preview_confinement(name: str, *, body: RestrictionChange) -> Confinement:
    """Show which tasks a change of a secret's confinement would end. Nothing is changed."""


@operation("PATCH", "/v1/secrets/{name}/confinement")
def update_confinement(name: str, *, body: RestrictionChange) -> Confinement:
    """Add or remove the constraints that a node must satisfy to get a secret."""
