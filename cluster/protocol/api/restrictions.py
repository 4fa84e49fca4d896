"""API operations that limit a node to certain services, or a secret to certain nodes."""

from collections.abc import Sequence
from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class RestrictionChange(Body):
    """A request to change which services a node accepts, or which nodes may get a secret.

    For a node, each entry of `add` and `remove` is a label (`KEY=VALUE`) of the services that the
    node accepts. For a secret, each entry is a constraint that a node must satisfy.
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

    `tasks` lists the tasks that the change stops. `tagged_services` and `retaining_nodes` warn of
    access that unexpectedly remains.
    """

    tasks: list[AffectedTask]
    hidden_tasks: int
    """The number of tasks omitted from `tasks` because the caller may not see their services."""
    tagged_services: list[str]
    """Other teams' services that could still run on the node after it is reserved.

    A node that is reserved for a label accepts every service with that label. But before the
    reservation, anyone could use the label as a mere tag. Each listed service has the label, and is
    controlled by someone who has no rights to the label.
    """
    retaining_nodes: list[str]
    """The nodes that lose access through this change, but keep their files for now.

    After a restore, a node may have versions that the backup lacks. The node keeps those files
    until an admin discards the lost versions.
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
    """Preview a change to which services a node accepts.

    The response lists the tasks that would stop. Nothing is changed.
    """


@operation("PATCH", "/v1/nodes/{name}/reservation")
def update_reservation(name: str, *, body: RestrictionChange) -> Reservation:
    """Reserve a node for services with a given label, or end the reservation."""


@operation("POST", "/v1/secrets/{name}/confinement/preview")
def preview_confinement(name: str, *, body: RestrictionChange) -> Confinement:
    """Preview a change to which nodes may get a secret.

    The response lists the tasks that would stop. Nothing is changed.
    """


@operation("PATCH", "/v1/secrets/{name}/confinement")
def update_confinement(name: str, *, body: RestrictionChange) -> Confinement:
    """Add or remove the constraints that a node must satisfy to get a secret."""
