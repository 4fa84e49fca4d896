"""The operations that nodes call, authenticated by their certificates.

Their sessions use the WebSocket `/v1/session`, whose messages `protocol/wire.py` declares.
"""

from collections.abc import Sequence

from strongroom.cluster.protocol.api.declaration import Body, operation


class IssueRequest(Body):
    """A node's request for one secret of a service, by its name or target. `envelope_keys` are
    pairs of suite and public key, made for this request."""

    service: str
    secret: str
    envelope_keys: Sequence[tuple[str, bytes]]


@operation("POST", "/v1/issue")
def issue_secret(*, body: IssueRequest) -> bytes:
    """Return one secret that is assigned to the calling node, sealed to a key that it sent."""
