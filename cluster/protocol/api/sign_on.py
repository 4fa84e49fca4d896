"""API operations that configure single sign-on and issue certificates to users who log in."""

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
    """A request to configure an OpenID Connect identity provider for single sign-on.

    `authorities` has the CA certificates (PEM) that verify the provider's server. By default, each
    machine uses its system's CA certificates.

    `scopes` lists the OAuth scopes to request. The default depends on what the provider supports.

    If `required_groups` is given, a user must be in one of these groups. If `required_domains` is
    given, a user needs a verified email address in one of these domains. Settings that omit such
    a restriction of the current ones are refused, unless `remove_restrictions` is true.

    No response ever contains `client_secret`.
    """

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
    remove_restrictions: bool = False


class Login(Body):
    """A request to exchange an OpenID Connect ID token for an operator certificate.

    `csr` is a certificate signing request (DER in base64). The ID token's `nonce` claim must be the
    hash of the public key in `csr`. `access_token` is optional. With it, the manager can ask the
    provider's userinfo endpoint for claims that the ID token lacks.
    """

    id_token: str
    csr: bytes
    access_token: str = ""


class DeviceLogin(Body):
    """A request to start a login with the OAuth device flow.

    `csr` is the user's certificate signing request. `code_challenge` is a PKCE challenge (S256).
    """

    csr: bytes
    code_challenge: Annotated[str, _PKCE]


class CodeLogin(Body):
    """A request to exchange an OAuth code for an operator certificate.

    `csr` is the user's certificate signing request. `code_verifier` is the PKCE verifier.

    If `code` is an authorisation code, set `port` to the port of the redirect URI. If it is a
    device code, leave `port` null.
    """

    csr: bytes
    code: str
    code_verifier: Annotated[str, _PKCE]
    port: Annotated[int, Bounds(ge=1, le=65_535)] | None = None


class DirectorySettings(TypedDict):
    """The settings of the LDAP directory that is used for sign-on.

    `reader` is the account with which managers search the directory. Its password is never shown.
    """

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
    """The cluster's single sign-on settings.

    `login` lists the addresses at which users log in. After a change of the settings, `warnings`
    describes the effects on existing users.
    """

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
    """The response to turning off single sign-on: the identity provider that was removed."""

    issuer: str


class AdmittedOperator(Written):
    """The response to allowing an operator to sign on again.

    The request can also transfer the operator's account to a new identity. `handed_to` then
    describes the new owner, such as "the next person who signs on with this name".
    """

    name: str
    handed_to: NotRequired[str]


class LoginOffer(TypedDict):
    """The identity provider settings that a client needs to start a login."""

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
    """The codes for a login with the OAuth device flow.

    The user enters `user_code` at `verification_uri`. The client then exchanges `device_code` for a
    certificate.
    """

    device_code: str
    user_code: str
    verification_uri: str
    expires_in_s: float
    interval_s: float


class LoginEnrolment(OperatorEnrolment):
    """The response to a successful sign-on: the user's certificate, groups and teams.

    The manager cannot always learn all of the user's groups. `warning` then says why.
    """

    groups: list[str]
    teams: list[str]
    warning: NotRequired[str]


class LoginProgress(TypedDict):
    """The result of an attempt to exchange an OAuth code for a certificate.

    `state` is `signed_on` after a success. For a device code, `state` can also be
    `authorization_pending`, `slow_down` or `expired_token`.
    """

    state: str
    enrolment: LoginEnrolment | None


@operation("GET", "/v1/sign-on")
def show_sign_on() -> SignOnSettings:
    """Show the identity provider, and the addresses at which people sign on."""


@operation("PUT", "/v1/sign-on")
def set_sign_on(*, body: SignOnDraft) -> SignOnSettings:
    """Set or replace the cluster's identity provider.

    The manager fetches the provider's signing keys before it stores the settings.
    """


@operation("DELETE", "/v1/sign-on")
def remove_sign_on() -> RemovedSignOn:
    """Disconnect the identity provider, and end the logins and unused tokens of its users."""


@operation("POST", "/v1/operators/{name}/admit")
def admit_operator(name: str, *, subject: str = "") -> AdmittedOperator:
    """Let a removed operator sign on again, or transfer an operator to a new identity.

    The cluster recognises a person by their *subject*: their id at the identity provider. A new
    provider or client id can change the subject. To give the person their account back, pass the
    new id as `subject`.

    Without `subject`, the account goes to the next person who signs on with the same name claim,
    such as the same email address.
    """


@operation("GET", "/v1/login", listener="join")
def read_login_offer() -> LoginOffer:
    """Show the identity provider and client id to use for a login."""


@operation("POST", "/v1/login", listener="join")
def log_in(*, body: Login) -> LoginEnrolment:
    """Exchange an ID token for an operator certificate.

    The token's `nonce` claim must be the hex-encoded SHA-256 hash of the public key in `csr`.
    """


@operation("POST", "/v1/login/device", listener="join")
def start_device_login(*, body: DeviceLogin) -> DeviceCode:
    """Get an OAuth device code from the identity provider.

    Use this only if the sign-on settings include a client secret. Clients never see that secret, so
    the manager asks the provider for them.
    """


@operation("POST", "/v1/login/code", listener="join")
def redeem_login_code(*, body: CodeLogin) -> LoginProgress:
    """Exchange an OAuth authorisation code or device code for an operator certificate.

    This operation is only for clusters whose sign-on settings include a client secret. The manager
    does not pass the identity provider's tokens on to the client.
    """
