"""The operations that nodes call, authenticated by their certificates.

Their sessions use the WebSocket `/v1/session`, whose messages `protocol/wire.py` declares.
"""

from collections.abc import Sequence

from strongroom.cluster.protocol.api.declaration import Body, operation


class IssueRequest(Body):
    """A node's request that the manager issue (send) the value of a secret.

    `service` must use the secret. `secret` is the secret's name, or the name of its file in that
    service. The node generates key pairs for this request, and lists them in `envelope_keys` as
    (cipher suite, public key). The manager encrypts the value with one of these keys.
    """

    service: str
    secret: str
    envelope_keys: Sequence[tuple[str, bytes]]


@operation("POST", "/v1/issue")
def issue_secret(*, body: IssueRequest) -> bytes:
    """Return the value of a secret that is assigned to the calling node.

    The value is encrypted with a public key from the request.
    """
