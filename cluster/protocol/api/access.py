"""The API operation that lists who can read or change a secret."""

from typing import Literal, TypedDict

from strongroom.cluster.protocol.api.declaration import operation


class Access(TypedDict):
    """One way in which an operator or a sign-on group has access to a secret.

    Fields that do not apply are empty.
    """

    kind: Literal["operator", "group"]
    name: str
    can: Literal["get", "change"]
    """The level of access to the secret. `change` includes `get`.

    `get` means that the operator can obtain the value, by giving the secret to a service.
    """
    by: Literal["role", "scope", "team", "service"]
    """Why the operator or group has the access.

    `role` means that the operator is an admin. `scope` means that a deployer's labels cover the
    secret. `team` means that a team has a grant. `service` means that the operator controls a
    service that uses the secret.
    """
    team: str
    group: str
    """The sign-on group that puts the operator into the team."""
    labels: dict[str, str]
    """The labels on which the team or deployer was granted this access."""
    service: str
    """The service through which the secret is accessible; empty if hidden from the caller."""
    waits_for: str
    """What must still happen before the access works; empty if it works now.

    For `admission`, an admin must approve the access again after a restore. For `enrolment`, the
    operator must obtain a certificate. For `login`, the operator must log in. For `provider`, a
    sign-on provider must be configured.
    """


class HoldingService(TypedDict):
    """A service that uses the secret, or would use it if its last update were rolled back."""

    name: str
    labels: dict[str, str]
    nodes: list[str]
    """The nodes that run the service's tasks; root on these nodes can read the value."""


class SecretAccess(TypedDict):
    """Who can get or change a secret, and the services that have it."""

    name: str
    labels: dict[str, str]
    access: list[Access]
    services: list[HoldingService]
    other_services: int
    """The number of services that have the secret but are hidden from the caller."""


@operation("GET", "/v1/secrets/{name}/access")
def list_secret_access(name: str) -> SecretAccess:
    """List who can get or change a secret, and by which grant.

    Only admins, auditors and operators who may change the secret can call this operation.
    """
