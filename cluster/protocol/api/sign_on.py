"""Single sign-on: the identity provider, and certificates for people who sign on there."""

from collections.abc import Sequence
from typing import Annotated, Final, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, Written, operation
from strongroom.cluster.protocol.api.enrolment import OperatorEnrolment

NO_DEVICE_CODES: Final = (
    "this cluster does not accept device codes; an admin can allow them with `strongroom sign-on "
    "set --device-codes`"
)
_PKCE: Final = Bounds(pattern="^[A-Za-z0-9._~-]{43,128}$")


class SignOnDraft(Body):
    """An identity provider to connect. `authorities` are PEM certificates that verify its server;
    if empty, those of each machine's system do. `scopes` replace those that are chosen from the
    provider's list. `client_secret` is never returned. A person needs one of `required_groups`, and
    a verified email address in one of `required_domains`, if there are any."""

    issuer: str
    client_id: str
    name_claim: str = "email"
    groups_claim: str = "groups"
    admin_group: str = ""
    ttl_s: float = 8 * 3600.0
    authorities: str = ""
    device_codes: bool = False
    port: Annotated[int, Bounds(ge=0, le=65_535)] = 0
    scopes: Sequence[str] = ()
    client_secret: str = ""
    client_secret_in_form: bool = False
    required_groups: Sequence[str] = ()
    required_domains: Sequence[str] = ()
    dry_run: bool = False


class Login(Body):
    """An ID token, and the signing request (DER in base64) of the key that it belongs to. With
    `access_token`, the manager reads claims that the ID token lacks from the userinfo endpoint."""

    id_token: str
    csr: bytes
    access_token: str = ""


class DeviceLogin(Body):
    """The signing request of the key that is to get a certificate, and a PKCE challenge (S256)."""

    csr: bytes
    code_challenge: Annotated[str, _PKCE]


class CodeLogin(Body):
    """A code of the provider with its PKCE verifier, and the signing request. `port` is that of
    the redirect URI for an authorisation code, and null for a device code."""

    csr: bytes
    code: str
    code_verifier: Annotated[str, _PKCE]
    port: Annotated[int, Bounds(ge=1, le=65_535)] | None = None


class DirectorySettings(TypedDict):
    """An LDAP directory. The reader's password is never shown."""

    urls: list[str]
    preset: str
    base: str
    group_base: str
    name_attribute: str
    reader: str
    max_failures: int
    full_schema: NotRequired[bool]
    person_filter: NotRequired[str]
    id_attribute: NotRequired[str]


class SignOnSettings(Written):
    """The identity provider; `login` are the addresses at which people sign on. `warnings` say
    what a change means for the people who signed on before."""

    issuer: str
    client_id: str
    name_claim: str
    groups_claim: str
    admin_group: str
    ttl_s: float
    authorities: str
    device_codes: bool
    port: int
    login: list[str]
    scopes: NotRequired[list[str]]
    has_client_secret: NotRequired[bool]
    client_secret_in_form: NotRequired[bool]
    required_groups: NotRequired[list[str]]
    required_domains: NotRequired[list[str]]
    directory: NotRequired[DirectorySettings | None]
    warnings: NotRequired[list[str]]


class RemovedSignOn(Written):
    """The provider that was disconnected."""

    issuer: str


class AdmittedOperator(Written):
    """An operator who may sign on again. `handed_to` says who gets them, after a hand-over."""

    name: str
    handed_to: NotRequired[str]


class LoginOffer(TypedDict):
    """What a machine needs to sign on."""

    issuer: str
    client_id: str
    claims: list[str]
    authorities: str
    device_codes: bool
    port: int
    scopes: NotRequired[list[str]]
    has_client_secret: NotRequired[bool]
    reads_userinfo: NotRequired[bool]
    takes_passwords: NotRequired[bool]


class DeviceCode(TypedDict):
    """A code for a person to enter at `verification_uri`, and the one to redeem afterwards."""

    device_code: str
    user_code: str
    verification_uri: str
    expires_in_s: float
    interval_s: float


class LoginEnrolment(OperatorEnrolment):
    """The certificate of a person who signed on, with their groups and teams. `warning`, if
    not empty, says why groups may be missing."""

    groups: list[str]
    teams: list[str]
    warning: NotRequired[str]


class LoginProgress(TypedDict):
    """`state` is `signed_on`, or for a device code `authorization_pending`, `slow_down` or
    `expired_token`."""

    state: str
    enrolment: LoginEnrolment | None


@operation("GET", "/v1/sign-on")
def show_sign_on() -> SignOnSettings:
    """Show the identity provider, and the addresses at which people sign on."""


@operation("PUT", "/v1/sign-on")
def set_sign_on(*, body: SignOnDraft) -> SignOnSettings:
    """Connect an identity provider, in place of the current one. The manager fetches its keys
    first."""


@operation("DELETE", "/v1/sign-on")
def remove_sign_on() -> RemovedSignOn:
    """Disconnect the identity provider. Certificates stay valid until they expire."""


@operation("POST", "/v1/operators/{name}/admit")
def admit_operator(name: str, *, subject: str = "") -> AdmittedOperator:
    """Let a removed operator sign on again, or hand over one of a former provider or client: to
    the person with `subject`, or else to the one with the operator's claim."""


@operation("GET", "/v1/login", listener="join")
def read_login_offer() -> LoginOffer:
    """Return where people sign on, and as which client."""


@operation("POST", "/v1/login", listener="join")
def log_in(*, body: Login) -> LoginEnrolment:
    """Give an operator a certificate for an ID token. Its `nonce` is the SHA-256 of the public key,
    in hex."""


@operation("POST", "/v1/login/device", listener="join")
def start_device_login(*, body: DeviceLogin) -> DeviceCode:
    """Get a device code from the provider, if the cluster has a client secret."""


@operation("POST", "/v1/login/code", listener="join")
def redeem_login_code(*, body: CodeLogin) -> LoginProgress:
    """Give an operator a certificate for a code of the provider, if the cluster has a client
    secret. The provider's tokens stay with the manager."""
