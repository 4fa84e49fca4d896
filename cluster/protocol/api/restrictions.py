"""Reserved nodes and confined secrets."""

from collections.abc import Sequence
from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class RestrictionChange(Body):
    """Labels (`KEY=VALUE`) of a reservation, or constraints of a confinement, to add and remove."""

    add: Sequence[str] = ()
    remove: Sequence[str] = ()
    confirmed: bool = False
    """Whether the operator confirmed the change; required if its preview `needs_confirmation`."""


class AffectedTask(TypedDict):
    """A service whose files a node loses."""

    service: str
    node: str
    is_connected: bool
    """Whether the node is connected.

    A disconnected node keeps the files until it reconnects or their lease ends.
    """


class RestrictionImpact(Written):
    """The tasks that a change of restrictions ends, and the access that remains."""

    tasks: list[AffectedTask]
    hidden_tasks: int
    """The number of further tasks, whose services the caller may not see."""
    tagged_services: list[str]
    """Services with a newly reserved label, controlled by someone with no rights to that label."""
    retaining_nodes: list[str]
    """Nodes that retain files which a restored backup lacks, until these are discarded."""
    needs_confirmation: bool


class Reservation(RestrictionImpact):
    """The labels that a node is reserved for after a change; a service needs one of them."""

    name: str
    reserved_for: list[str]


class Confinement(RestrictionImpact):
    """The constraints of a secret after a change; a node must satisfy all of them."""

    name: str
    confined_to: list[str]
    fits_any_node: bool


@operation("POST", "/v1/nodes/{name}/reservation/preview")
def preview_reservation(name: str, *, body: RestrictionChange) -> Reservation:
    """Show what a change of a node's reservation would take away; changes nothing."""


@operation("PATCH", "/v1/nodes/{name}/reservation")
def update_reservation(name: str, *, body: RestrictionChange) -> Reservation:
    """Reserve a node for services with a label, or end that."""


@operation("POST", "/v1/secrets/{name}/confinement/preview")
def preview_confinement(name: str, *, body: RestrictionChange) -> Confinement:
    """Show what a change of a secret's confinement would take away; changes nothing."""


@operation("PATCH", "/v1/secrets/{name}/confinement")
def update_confinement(name: str, *, body: RestrictionChange) -> Confinement:
    """Confine a secret to the nodes that satisfy a constraint, or end that."""
