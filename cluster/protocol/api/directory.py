"""API operations for signing on with a password through LDAP or Active Directory."""

from collections.abc import Sequence
from typing import Annotated, Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, operation
from strongroom.cluster.protocol.api.sign_on import LoginEnrolment, SignOnSettings


class DirectoryDraft(Body):
    """The settings for sign-on through an LDAP directory.

    Search bases and groups are LDAP distinguished names. `group_base` defaults to `base`. `preset`
    is the type of server, and determines the default `name_attribute`.

    `authorities` holds the CA certificates (PEM) for verifying the servers. If it is empty, each
    manager uses its system's CAs. With `dry_run`, nothing is saved.

    Settings that omit the current `required_groups`, `required_domains` or `person_filter` are
    refused, unless `remove_restrictions` is true.
    """

    urls: Sequence[str]
    preset: Literal["ad", "openldap"]
    base: str
    reader: str
    reader_password: str
    group_base: str = ""
    name_attribute: str = ""
    admin_group: str = ""
    required_groups: Sequence[str] = ()
    ttl_s: float = 8 * 3600.0
    authorities: str = ""
    max_failures: Annotated[int, Bounds(ge=1, le=100)] = 5
    full_schema: bool = False
    person_filter: str = ""
    id_attribute: str = ""
    dry_run: bool = False
    remove_restrictions: bool = False


class PasswordLogin(Body):
    """An LDAP user name and password, with a certificate signing request (DER in base64)."""

    user: str
    password: str
    csr: bytes


class DirectoryPerson(TypedDict):
    """The role and teams that an LDAP user would get by logging in.

    If the login would fail even with the correct password, `refusal` gives the reason. If the
    manager cannot predict the outcome, `doubt` gives the reason.
    """

    server: str
    entry: str
    subject: str
    operator: str | None
    role: str
    groups: list[str]
    teams: list[str]
    refusal: str | None
    doubt: NotRequired[str]


class DirectoryGroup(TypedDict):
    """The result of checking an LDAP group.

    The warnings explain why some members might not get the group's access when they log in.
    """

    warnings: list[str]


@operation("PUT", "/v1/sign-on/directory")
def set_directory(*, body: DirectoryDraft) -> SignOnSettings:
    """Configure sign-on through an LDAP directory.

    This replaces any configured directory or identity provider. The manager first tests every LDAP
    server in the request.
    """


@operation("GET", "/v1/sign-on/directory/person")
def find_directory_person(*, user: str) -> DirectoryPerson:
    """Look up an LDAP user as a login would, but without a password."""


@operation("GET", "/v1/sign-on/directory/group")
def review_directory_group(*, group: str) -> DirectoryGroup:
    """Check that the manager can read the members of an LDAP group."""


@operation("POST", "/v1/login/password", listener="join")
def log_in_with_password(*, body: PasswordLogin) -> LoginEnrolment:
    """Log in with an LDAP password, and receive an operator certificate."""
