"""Previews of changes to nodes, secrets and services.

They have paths of their own, because a released manager would ignore a query parameter and make the
change.
"""

from collections.abc import Mapping, Sequence
from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import Body, operation
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.api.restrictions import RestrictionImpact
from strongroom.cluster.protocol.api.rotations import ScheduleDraft
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.api.service_specs import ServiceDraft


class SecretPlan(Body):
    """Changes to a secret that take several requests. `labels` and `confine` are of a new one."""

    is_new: bool = False
    labels: Mapping[str, str] = {}
    confine: Sequence[str] = ()
    terms: VersionTerms = VersionTerms()
    schedule: ScheduleDraft | None = None
    ends_schedule: bool = False
    abandoned_version: int | None = None
    """The version whose revocation is abandoned."""


class ServicePlan(Body):
    """The first or the next spec of a service."""

    spec: ServiceDraft
    is_new: bool = False


class ValidPlan(TypedDict):
    """The object whose changes would be accepted now."""

    name: str


class NodePreview(RestrictionImpact):
    """A node after a change, and the tasks that the change ends."""

    name: str
    labels: dict[str, str]
    availability: str


@operation("POST", "/v1/nodes/{name}/preview")
def preview_node(name: str, *, body: NodeChange) -> NodePreview:
    """Show which tasks a change of labels or availability would end; changes nothing."""


@operation("POST", "/v1/secrets/{name}/preview")
def preview_secret(name: str, *, body: SecretPlan) -> ValidPlan:
    """Validate several changes to a secret together; changes nothing."""


@operation("POST", "/v1/services/{name}/preview")
def preview_service(name: str, *, body: ServicePlan) -> ValidPlan:
    """Validate a service's spec; changes nothing."""
