"""Who can get or change a secret."""

from typing import Literal, TypedDict

from strongroom.cluster.protocol.api.declaration import operation


class Access(TypedDict):
    """One way in which an operator or a sign-on group has access; fields that do not apply are
    empty."""

    kind: Literal["operator", "group"]
    name: str
    can: Literal["get", "change"]
    """What the operator or group can do; `change` includes `get`.

    Anyone who can give the secret to a service can get its value.
    """
    by: Literal["role", "scope", "team", "service"]
    """Where the access comes from.

    The sources are the admin role, a deployer's own labels, a team's grant, and control of a
    service that has the secret.
    """
    team: str
    group: str
    """The sign-on group that puts the operator into the team."""
    labels: dict[str, str]
    """The label of the grant, or the deployer's scope."""
    service: str
    """The service that gives the access; empty if the caller may not see it."""
    waits_for: str
    """What must happen first: `admission` after a restore, `enrolment`, `login`, or a sign-on
    `provider`. Empty: the access is in force."""


class HoldingService(TypedDict):
    """A service that gets the secret, or would again if its update were rolled back."""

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
    """The number of further services, which the caller may not see."""


@operation("GET", "/v1/secrets/{name}/access")
def list_secret_access(name: str) -> SecretAccess:
    """List who can get or change a secret, and by which grant. For admins, auditors and those who
    control the secret."""
