"""Requests single secrets through `POST /v1/issue` as a node does, and decrypts the responses."""

import base64

from strongroom.cluster.pki.node_envelope import ISSUE, NodeKeys, staged
from strongroom.cluster.protocol import wire
from tests.harness.clusters.running import (
    Answer,
    Credential,
    ManagerProcess,
    RunningCluster,
    node_id_of,
)


class IssueCaller:
    """Builds requests for `POST /v1/issue`, and decrypts the responses with a node's keys."""

    def __init__(self, node_id: str) -> None:
        self.keys = NodeKeys.generate(node_id)

    def body(self, service: str, secret: str) -> dict[str, object]:
        """Return the JSON body that requests a service's secret."""
        offered = [
            [key.suite, base64.b64encode(key.public_key).decode()]
            for key in self.keys.public_keys()
        ]
        return {"service": service, "secret": secret, "envelope_keys": offered}

    def opened(self, content: bytes, suite: str) -> bytes:
        """Decrypt the secret value in a response body."""
        message = wire.decode_from_manager(content)
        assert isinstance(message, wire.Values)
        (sealed,) = staged(message, suite, ISSUE).values()
        with self.keys.opening() as open_value:
            return open_value(sealed).reveal()


def issue(
    cluster: RunningCluster,
    service: str,
    secret: str,
    credential: Credential,
    managers: list[ManagerProcess] | None = None,
) -> Answer:
    """Request a secret with a node's credential; the response's `value` is already decrypted."""
    caller = IssueCaller(node_id_of(credential))
    body = caller.body(service, secret)
    response = cluster.call("POST", "/v1/issue", body, credential=credential, managers=managers)
    if response.status != 200:
        return response
    value = caller.opened(response.body["value"], response.headers["strongroom-envelope"])
    return Answer(response.status, {"value": value}, response.headers)
