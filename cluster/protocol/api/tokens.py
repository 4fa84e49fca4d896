"""Join tokens, and the trust tokens with which a node gets a new key."""

from collections.abc import Sequence
from typing import Annotated, Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, Written, operation


class TokenDraft(Body):
    """A request to create a join token.

    If `drained` is true, a node that joins with the token gets no tasks until an admin activates
    the node.
    """

    role: Literal["worker", "manager", "operator"]
    ttl_s: Annotated[float, Bounds(gt=0, le=31 * 86_400)] = 3600.0
    uses: int = 1
    name: str = ""
    networks: Sequence[str] = ()
    drained: bool = False
    reserved_for: Sequence[str] = ()
    """Service labels, as `KEY=VALUE`, for which a node is reserved when it joins.

    A node that joins with this token accepts only services that have one of the labels.
    """


class TrustTokenDraft(Body):
    """A request to create a trust token: its lifetime and the networks it may be used from."""

    ttl_s: float = 3600.0
    networks: Sequence[str] = ()


class OneTimeToken(TypedDict):
    """The response field with the secret text of a newly created token.

    The manager does not store the text. So `token` is null if the request was a retry of a request
    that had already succeeded.
    """

    token: str | None


class Token(Written):
    """The metadata of a join token or trust token, without the token's secret text."""

    id: str
    role: str
    name: str
    networks: list[str]
    drained: bool
    reserved_for: NotRequired[list[str]]
    tagged_services: NotRequired[list[str]]
    """Services that could unexpectedly run on the nodes that join with this token.

    Suppose the token reserves its nodes for `team=pay`. Until now, an operator with no rights to
    `team=pay` could still put that label on a service. The new nodes would accept that service, so
    it is listed here. The field appears only when the token is created.
    """
    uses_left: int
    expires_at: str
    created_at: str
    created_by: str


class NewToken(Token, OneTimeToken):
    """A newly created join token or trust token, including its secret text in `token`.

    `token` is null if the request was a retry of a request that had already succeeded.
    """


class TokenList(TypedDict):
    """The join tokens that are still valid, oldest first."""

    tokens: list[Token]


class RemovedToken(Written):
    """The response to removing a join token."""

    id: str


@operation("POST", "/v1/tokens", status=201)
def create_token(*, body: TokenDraft) -> NewToken:
    """Create a join token. The token's secret text is shown only in this response."""


@operation("GET", "/v1/tokens")
def list_tokens() -> TokenList:
    """List join tokens, without their secret text."""


@operation("DELETE", "/v1/tokens/{token_id}")
def remove_token(token_id: str) -> RemovedToken:
    """Remove a join token."""


@operation("POST", "/v1/nodes/{name}/trust", status=201)
def create_trust_token(name: str, *, body: TrustTokenDraft) -> NewToken:
    """Create a single-use token with which a node gets a new key.

    The token's secret text is shown only in this response.
    """
