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
    """What the operator or group can do; `change` includes `get`.

    Anyone who can give the secret to a service can get its value.
    """
    by: Literal["role", "scope", "team", "service"]
    """Why the operator or group has the access.

    `role`: the operator is an admin. `scope`: the operator is a deployer who may manage objects
    with the secret's labels. `team`: the access was granted to a team. `service`: the operator
    controls a service that has the secret.
    """
    team: str
    group: str
    """The sign-on group that puts the operator into the team."""
    labels: dict[str, str]
    """The labels that give the access, because they were granted to a team or deployer."""
    service: str
    """The service through which the secret is accessible; empty if hidden from the caller."""
    waits_for: str
    """What must still happen before the access works; empty if it works now.

    `admission`: a restore disabled the access, and an admin must approve it. `enrolment`: the
    operator must obtain a certificate. `login`: the operator must log in. `provider`: a sign-on
    provider must be configured.
    """


class HoldingService(TypedDict):
    """A service that receives the secret, or would receive it again after a rollback."""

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
