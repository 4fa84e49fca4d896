"""Operators: the people and programs that manage the cluster."""

from collections.abc import Mapping
from typing import Literal, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation
from strongroom.cluster.protocol.api.enrolment import OperatorEnrolment
from strongroom.cluster.protocol.api.rights import Leftover
from strongroom.cluster.protocol.api.tokens import OneTimeToken


class OperatorDraft(Body):
    """An operator to add; `labels` are a deployer's scope."""

    name: str
    role: Literal["admin", "deployer", "auditor", "backup", "member"]
    labels: Mapping[str, str] = {}


class SigningRequest(Body):
    """A certificate signing request, DER in base64."""

    csr: bytes


class Operator(Written):
    """An operator; `provider` is where they sign on, if they do."""

    name: str
    role: str
    labels: dict[str, str]
    created_at: str
    enrolled: bool
    certificate_expires_at: str | None
    created_by: str | None
    provider: str | None


class NewOperator(Operator, OneTimeToken):
    """A new operator; their enrolment `token` is null in the response to a repeated request."""

    token_expires_at: str


class OperatorList(TypedDict):
    """Operators, by name."""

    operators: list[Operator]


class RemovedOperator(Written):
    """A removed operator, and what they made that still gives access."""

    name: str
    tokens: list[str]
    leftovers: list[Leftover]
    more_leftovers: int
    unknown_origin: list[str]


@operation("POST", "/v1/operators", status=201)
def add_operator(*, body: OperatorDraft) -> NewOperator:
    """Add an operator; the response has their one-time enrolment token."""


@operation("POST", "/v1/operators/{name}/token", status=201)
def add_operator_again(name: str) -> NewOperator:
    """Revoke an operator's certificates; the response has a new one-time enrolment token."""


@operation("GET", "/v1/operators")
def list_operators() -> OperatorList:
    """List operators."""


@operation("DELETE", "/v1/operators/{name}")
def remove_operator(name: str) -> RemovedOperator:
    """Remove an operator and revoke their certificates."""


@operation("POST", "/v1/renew")
def renew_own_certificate(*, body: SigningRequest) -> OperatorEnrolment:
    """Renew the calling operator's own certificate."""
