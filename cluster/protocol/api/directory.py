"""Sign-on with a name and a password at a directory: LDAP and Active Directory."""

from collections.abc import Sequence
from typing import Annotated, Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, operation
from strongroom.cluster.protocol.api.sign_on import LoginEnrolment, SignOnSettings


class DirectoryDraft(Body):
    """A directory to connect. Bases and groups are distinguished names. `group_base` is `base`, and
    `name_attribute` the preset's, if empty. `authorities` are PEM certificates that verify its
    servers; if empty, those of each manager's system do. With `dry_run`, nothing is stored."""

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


class PasswordLogin(Body):
    """A person's name and password, and the signing request (DER in base64) of their key."""

    user: str
    password: str
    csr: bytes


class DirectoryPerson(TypedDict):
    """What a login would give a person. `refusal` is why it would fail with the right password;
    `doubt` is why the manager cannot tell whether the directory would accept it."""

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
    """Why a group counts for nobody, or not for all of its members."""

    warnings: list[str]


@operation("PUT", "/v1/sign-on/directory")
def set_directory(*, body: DirectoryDraft) -> SignOnSettings:
    """Connect a directory, in place of the current directory or identity provider. The manager
    tests every server first."""


@operation("GET", "/v1/sign-on/directory/person")
def find_directory_person(*, user: str) -> DirectoryPerson:
    """Look a person up in the directory as a login does, without their password."""


@operation("GET", "/v1/sign-on/directory/group")
def review_directory_group(*, group: str) -> DirectoryGroup:
    """Check that a group has readable members."""


@operation("POST", "/v1/login/password", listener="join")
def log_in_with_password(*, body: PasswordLogin) -> LoginEnrolment:
    """Give an operator a certificate for their password at the directory."""
