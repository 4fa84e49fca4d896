"""Requests single secrets through `POST /v1/issue` as a node does, and decrypts the responses."""

import base64

from strongroom.cluster.pki.node_envelope import ISSUE, NodeKeys, staged
from strongroom.cluster.protocol import wire
from tests.harness.clusters.running import (
    ApiResponse,
    Credential,
    ManagerProcess,
    RunningCluster,
    parse_node_id,
)


class IssueCaller:
    """Builds requests for `POST /v1/issue`, and decrypts the responses with a node's keys."""

    def __init__(self, node_id: str) -> None:
        self.keys = NodeKeys.generate(node_id)

    def build_request(self, service: str, secret: str) -> dict[str, object]:
        """Return the JSON body that requests a service's secret."""
        offered = [
            [key.suite, base64.b64encode(key.public_key).decode()]
            for key in self.keys.public_keys()
        ]
        return {"service": service, "secret": secret, "envelope_keys": offered}

    def decrypt_value(self, content: bytes, suite: str) -> bytes:
        """Decrypt the secret value in a response body."""
        message = wire.decode_from_manager(content)
        assert isinstance(message, wire.Values)
        (sealed,) = staged(message, suite, ISSUE).values()
        with self.keys.opening() as open_value:
            return open_value(sealed).reveal()


def request_secret(
    cluster: RunningCluster,
    service: str,
    secret: str,
    credential: Credential,
    managers: list[ManagerProcess] | None = None,
) -> ApiResponse:
    """Request a secret with a node's credential; the response's `value` is already decrypted."""
    caller = IssueCaller(parse_node_id(credential))
    body = caller.build_request(service, secret)
    response = cluster.call("POST", "/v1/issue", body, credential=credential, managers=managers)
    if response.status != 200:
        return response
    value = caller.decrypt_value(response.body["value"], response.headers["strongroom-envelope"])
    return ApiResponse(response.status, {"value": value}, response.headers)
