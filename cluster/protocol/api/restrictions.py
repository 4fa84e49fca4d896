"""API operations that limit a node to certain services, or a secret to certain nodes."""

from collections.abc import Sequence
from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class RestrictionChange(Body):
    """A request to add or remove restrictions.

    A node's restrictions are labels (`KEY=VALUE`), which select the services that it accepts. A
    secret's restrictions are constraints, which select the nodes that may get it.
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
    """The effects of reserving a node or confining a secret.

    `tasks` lists the tasks that the change stops. `tagged_services` and `retaining_nodes` warn of
    access that the change does not end.
    """

    tasks: list[AffectedTask]
    hidden_tasks: int
    """The number of tasks omitted from `tasks` because the caller may not see their services."""
    tagged_services: list[str]
    """Services that the reserved node accepts, but that an outsider controls.

    For example, a node reserved for `team=pay` accepts every service with that label. Somebody with
    no rights to `team=pay` may have put the label on their service before the reservation.
    """
    retaining_nodes: list[str]
    """The nodes that lose access through this change, but keep their files for now.

    These nodes have versions that a restored backup lacks. Their files stay until an admin discards
    those versions.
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
