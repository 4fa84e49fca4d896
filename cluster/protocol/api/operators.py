"""Operators: the people and programs that manage the cluster."""

from collections.abc import Mapping
from typing import Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation
from strongroom.cluster.protocol.api.enrolment import OperatorEnrolment
from strongroom.cluster.protocol.api.rights import Leftover
from strongroom.cluster.protocol.api.tokens import OneTimeToken


class OperatorDraft(Body):
    """A request to add an operator.

    For the role `deployer`, `labels` selects the objects that the operator may manage.
    """

    name: str
    role: Literal["admin", "deployer", "auditor", "backup", "member"]
    labels: Mapping[str, str] = {}


class SigningRequest(Body):
    """A request body with a certificate signing request, as base64-encoded DER."""

    csr: bytes


class Confirmation(Body):
    """The `step_to_confirm` of a renewal whose certificate the client has saved."""

    step: str


class OperatorRenewal(OperatorEnrolment):
    """An operator's renewed certificate.

    `step_to_confirm` names a step of a CA rotation that waits for the client's confirmation.
    """

    step_to_confirm: NotRequired[str]


class ConfirmedRenewal(TypedDict):
    """Whether the confirmation was for the current step of a CA rotation."""

    counted: bool


class Operator(Written):
    """An operator's name, role and enrolment status.

    `provider` is the operator's identity provider, or null if they do not use single sign-on.
    """

    name: str
    role: str
    labels: dict[str, str]
    created_at: str
    enrolled: bool
    certificate_expires_at: str | None
    created_by: str | None
    provider: str | None


class NewOperator(Operator, OneTimeToken):
    """A new operator, and the one-time token with which they can get a certificate.

    The token is returned only once. If a successful request is repeated, `token` is null.
    """

    token_expires_at: str


class OperatorList(TypedDict):
    """The cluster's operators, sorted by name."""

    operators: list[Operator]


class RemovedOperator(Written):
    """A removed operator, and their leftovers, such as nodes and keys that still give access."""

    name: str
    tokens: list[str]
    """The ids of the operator's unused tokens, which ended with the removal."""
    leftovers: list[Leftover]
    more_leftovers: int
    unknown_origin: list[str]


@operation("POST", "/v1/operators", status=201)
def add_operator(*, body: OperatorDraft) -> NewOperator:
    """Add an operator; the response has their one-time enrolment token."""


@operation("POST", "/v1/operators/{name}/token", status=201)
def add_operator_again(name: str) -> NewOperator:
    """Make an existing operator enrol again.

    The operator's certificates and unused tokens are revoked. The response has a one-time token
    with which the operator can get a new certificate.
    """


@operation("GET", "/v1/operators")
def list_operators() -> OperatorList:
    """List operators."""


@operation("DELETE", "/v1/operators/{name}")
def remove_operator(name: str) -> RemovedOperator:
    """Remove an operator, and revoke their certificates and unused tokens.

    The last enrolled admin can be removed only on the admin socket.
    """


@operation("POST", "/v1/renew")
def renew_own_certificate(*, body: SigningRequest, confirms: bool = False) -> OperatorRenewal:
    """Renew the calling operator's own certificate.

    A CA rotation counts the operator as renewed at once, so a lost response can lock them out. With
    `confirms`, it waits for the client's confirmation.
    """


@operation("POST", "/v1/renew/confirm")
def confirm_renewal(*, body: Confirmation) -> ConfirmedRenewal:
    """Confirm, with the new certificate, that it has been saved."""
