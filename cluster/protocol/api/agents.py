"""The operations that nodes call, authenticated by their certificates.

Their sessions use the WebSocket `/v1/session`, whose messages `protocol/wire.py` declares.
"""

from collections.abc import Sequence

from strongroom.cluster.protocol.api.declaration import Body, operation


class IssueRequest(Body):
    """A node's request for the value of one of a service's secrets.

    `secret` can be the secret's name or its file name. `envelope_keys` lists single-use public
    keys, as (cipher suite, key) pairs. The manager encrypts the value with one of them.
    """

    service: str
    secret: str
    envelope_keys: Sequence[tuple[str, bytes]]


@operation("POST", "/v1/issue")
def issue_secret(*, body: IssueRequest) -> bytes:
    """Return the value of a secret that is assigned to the calling node.

    The value is encrypted with a public key from the request.
    """
