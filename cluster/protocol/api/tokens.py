"""Join tokens, and the trust tokens with which a node gets a new key."""

from collections.abc import Sequence
from typing import Annotated, Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, Written, operation


class TokenDraft(Body):
    """A join token to create. With `drained`, its nodes get no tasks until they are activated."""

    role: Literal["worker", "manager", "operator"]
    ttl_s: Annotated[float, Bounds(gt=0, le=31 * 86_400)] = 3600.0
    uses: int = 1
    name: str = ""
    networks: Sequence[str] = ()
    drained: bool = False
    reserved_for: Sequence[str] = ()
    """The labels, as `KEY=VALUE`, for which nodes that join with this token are reserved."""


class TrustTokenDraft(Body):
    """The limits of a new trust token."""

    ttl_s: float = 3600.0
    networks: Sequence[str] = ()


class OneTimeToken(TypedDict):
    """The text of a new token. It is not stored, so the response to a repeated request has null."""

    token: str | None


class Token(Written):
    """A token, without its text."""

    id: str
    role: str
    name: str
    networks: list[str]
    drained: bool
    reserved_for: NotRequired[list[str]]
    tagged_services: NotRequired[list[str]]
    """Services with a reserved label, controlled by someone with no rights to that label.

    Present only when the token is created.
    """
    uses_left: int
    expires_at: str
    created_at: str
    created_by: str


class NewToken(Token, OneTimeToken):
    """A new token; `token` is null in the response to a repeated request."""


class TokenList(TypedDict):
    """The tokens that are still valid, oldest first."""

    tokens: list[Token]


class RemovedToken(Written):
    """A removed token."""

    id: str


@operation("POST", "/v1/tokens", status=201)
def create_token(*, body: TokenDraft) -> NewToken:
    """Create a join token; only this response shows its text."""


@operation("GET", "/v1/tokens")
def list_tokens() -> TokenList:
    """List join tokens, without their text."""


@operation("DELETE", "/v1/tokens/{token_id}")
def remove_token(token_id: str) -> RemovedToken:
    """Remove a join token."""


@operation("POST", "/v1/nodes/{name}/trust", status=201)
def create_trust_token(name: str, *, body: TrustTokenDraft) -> NewToken:
    """Create a single-use token with which a node gets a new key; only this response shows its
    text."""
