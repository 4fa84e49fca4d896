"""Single sign-on: the identity provider, and certificates for people who sign on there."""

from typing import Annotated, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, Written, operation
from strongroom.cluster.protocol.api.enrolment import OperatorEnrolment


class SignOnDraft(Body):
    """An identity provider to connect. `authorities` are PEM certificates that verify its server;
    if empty, those of each machine's system do."""

    issuer: str
    client_id: str
    name_claim: str = "email"
    groups_claim: str = "groups"
    admin_group: str = ""
    ttl_s: float = 8 * 3600.0
    authorities: str = ""
    device_codes: bool = False
    port: Annotated[int, Bounds(ge=0, le=65_535)] = 0


class Login(Body):
    """An ID token, and the signing request (DER in base64) of the key that it belongs to."""

    id_token: str
    csr: bytes


class SignOnSettings(Written):
    """The identity provider; `login` are the addresses at which people sign on."""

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


class RemovedSignOn(Written):
    """The provider that was disconnected."""

    issuer: str


class AdmittedOperator(Written):
    """An operator who may sign on again."""

    name: str


class LoginOffer(TypedDict):
    """What a machine needs to sign on."""

    issuer: str
    client_id: str
    claims: list[str]
    authorities: str
    device_codes: bool
    port: int


class LoginEnrolment(OperatorEnrolment):
    """The certificate of a person who signed on, with their groups and teams."""

    groups: list[str]
    teams: list[str]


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
def admit_operator(name: str) -> AdmittedOperator:
    """Let a removed operator sign on again."""


@operation("GET", "/v1/login", listener="join")
def read_login_offer() -> LoginOffer:
    """Return where people sign on, and as which client."""


@operation("POST", "/v1/login", listener="join")
def log_in(*, body: Login) -> LoginEnrolment:
    """Give an operator a certificate for an ID token. Its `nonce` is the SHA-256 of the public key,
    in hex."""
