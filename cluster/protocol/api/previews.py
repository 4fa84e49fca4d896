"""API operations that preview a change to a node, secret or service without making it.

Each preview has its own URL path. A query parameter would be unsafe, because a manager that does
not know the parameter would ignore it and make the change.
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
    """Several planned changes to one secret, to be validated together.

    Making the changes takes several requests, so validating first avoids failing halfway. Set
    `is_new` if the secret is to be created. `labels` and `confine` apply only to a new secret.
    """

    is_new: bool = False
    labels: Mapping[str, str] = {}
    confine: Sequence[str] = ()
    terms: VersionTerms = VersionTerms()
    schedule: ScheduleDraft | None = None
    ends_schedule: bool = False
    abandoned_version: int | None = None
    """The number of an old version that the secret's hook should stop trying to revoke."""


class ServicePlan(Body):
    """A service spec to validate, for a new service (`is_new`) or for an update."""

    spec: ServiceDraft
    is_new: bool = False


class ValidPlan(TypedDict):
    """The response to a successful validation: the name of the secret or service."""

    name: str


class NodePreview(RestrictionImpact):
    """A node as it would be after a change, and the tasks that the change would stop."""

    name: str
    labels: dict[str, str]
    availability: str


@operation("POST", "/v1/nodes/{name}/preview")
def preview_node(name: str, *, body: NodeChange) -> NodePreview:
    """Preview a change to a node's labels or availability.

    The response lists the tasks that would stop. The node is not changed.
    """


@operation("POST", "/v1/secrets/{name}/preview")
def preview_secret(name: str, *, body: SecretPlan) -> ValidPlan:
    """Validate several changes to a secret together. The changes are not applied."""


@operation("POST", "/v1/services/{name}/preview")
def preview_service(name: str, *, body: ServicePlan) -> ValidPlan:
    """Validate a service's spec. The spec is not stored."""
