"""Sends a request to a manager as a node, to show what a thief of the node's key could get.

    stolen_certificate.py NODE_DATA_DIRECTORY issue SERVICE SECRET
    stolen_certificate.py NODE_DATA_DIRECTORY get PATH

`issue` requests a service's secret, and prints its size but never its value. `get` requests a path
of the API, and prints the response. Both print the HTTP status. The exit code is 0 if the request
succeeded, and 1 if the manager refused it or closed the connection.
"""

import json
import sys
from base64 import b64encode
from pathlib import Path

from strongroom.agent.membership.identity import AgentIdentity, DataDirectory
from strongroom.cluster.pki.node_envelope import ISSUE, NodeKeys, staged
from strongroom.cluster.pki.tls import client_context
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.https_client import Response, request

OK = 200


def call(identity: AgentIdentity, method: str, path: str, body: bytes = b"") -> Response:
    """Send a request to a manager with the stolen identity, and return the response."""
    return request(
        identity.managers,
        method,
        path,
        body=body,
        headers={"content-type": "application/json"},
        context=client_context(identity.bundle.control, identity.chain_pem, identity.key_pem),
        trust_domain=identity.id.trust_domain,
    )


def describe_error(body: bytes) -> str:
    """Return the message and the code in the body of a manager's error response."""
    error = json.loads(body)
    return f"{error['message']} ({error['code']})"


def ask_for_secret(identity: AgentIdentity, service: str, secret: str) -> tuple[int, str]:
    """Request a secret from a manager, using a stolen node identity.

    Returns the HTTP status, and either the value's size or the error message.
    """
    keys = NodeKeys.generate(identity.id.subject)
    offered = [[key.suite, b64encode(key.public_key).decode()] for key in keys.public_keys()]
    wanted = {"service": service, "secret": secret, "envelope_keys": offered}
    response = call(identity, "POST", "/v1/issue", json.dumps(wanted).encode())
    if response.status != OK:
        return response.status, describe_error(response.body)
    message = wire.decode_from_manager(response.body)
    assert isinstance(message, wire.Values)
    (sealed,) = staged(message, response.headers["strongroom-envelope"], ISSUE).values()
    with keys.opening() as open_value:
        return OK, f"{len(open_value(sealed))} bytes"


def main(words: list[str]) -> int:
    """Send a request with a node's certificate, print the result, and return the exit code.

    `words` are the command-line arguments.
    """
    identity = DataDirectory(Path(words[0])).fetch_identity()
    try:
        match words[1:]:
            case ["issue", service, secret]:
                status, result = ask_for_secret(identity, service, secret)
            case ["get", path]:
                response = call(identity, "GET", path)
                status = response.status
                result = response.body.decode() if status == OK else describe_error(response.body)
            case _:
                sys.exit(__doc__)
    except ClusterError as error:
        sys.stdout.write(f"{identity.name}: {error}\n")
        return 1
    sys.stdout.write(f"{identity.name}: {status} {result}\n")
    return 0 if status == OK else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
