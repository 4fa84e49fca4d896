"""Registers API operations so that they respond as the Docker Engine does.

Unlike in Strongroom's own `/v1` API, a response may be a list or empty, and carries no revision.
"""

from collections.abc import Iterator
from typing import Final

from fastapi import Request
from starlette.responses import Response

from strongroom.cluster.api.bodies import convert_body, decode_body
from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.error_map import json_response
from strongroom.cluster.api.queries import refuse_unknown_parameters
from strongroom.cluster.api.router import (
    Register,
    Router,
    Stream,
    pass_request,
)
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.features.docker_api.fields import select_known_fields
from strongroom.cluster.protocol.api.declaration import Operation
from strongroom.cluster.protocol.api.docker import DockerEvent, docker_version
from strongroom.cluster.protocol.errors import InvalidRequest

API_VERSION: Final = "1.47"
MIN_API_VERSION: Final = "1.24"
HANDSHAKE: Final = {
    "Api-Version": API_VERSION,
    "Docker-Experimental": "false",
    "Ostype": "linux",
    "Swarm": "active/manager",
}
_REFERENCE: Final = f"the reference of Docker's API {API_VERSION}"


class DockerRouter(Router):
    """A router for the Docker Engine API under one path prefix, such as `/v1.41`."""

    def __init__(self, edge: Edge, prefix: str) -> None:
        super().__init__(edge, prefix=prefix, in_schema=False)

    def query[**P, T](self, operation: Operation[P, T]) -> Register[Principal, P, T]:
        """Return a decorator that registers the handler of a read-only operation.

        The handler's first argument is the authenticated caller.
        """
        return self._register(operation, self._principal, None)

    def change[**P, T](self, operation: Operation[P, T]) -> Register[RequestContext, P, T]:
        """Return a decorator that registers the handler of an operation that writes.

        The handler's first argument contains the authenticated caller and the request's id.
        """
        return self._register(operation, self._context, None)

    def events[**P](
        self, operation: Operation[P, Iterator[DockerEvent]]
    ) -> Register[Request, P, Stream]:
        """Register a handler that returns a stream. The handler must authenticate the request."""
        return self._register(operation, pass_request, None)

    async def _read_write(
        self, request: Request, operation: Operation[..., object]
    ) -> dict[str, object]:
        if operation.body is None:
            return await super()._read_write(request, operation)
        sent = decode_body(await request.body(), dict[str, object], _REFERENCE)
        # The library dockerode sends each option twice, in the query and in the body.
        refuse_unknown_parameters(operation, request.query_params.keys() - sent.keys())
        for name in request.query_params.keys() & set(operation.query_parameters):
            sent.pop(name, None)
        known = select_known_fields(sent, operation.body, _refuse_field)
        return {"body": convert_body(known, operation.body, _REFERENCE)}

    def _respond(
        self, operation: Operation[..., object], result: object, edge: Edge | None
    ) -> Response:
        del edge
        if result is None:
            return Response(status_code=operation.status)
        headers = HANDSHAKE if operation.name == docker_version.name else None
        return json_response(result, operation.status, headers)


def _refuse_field(path: str, _name: str) -> InvalidRequest:
    """Return the error for an unknown field, without its name, which could be a secret."""
    at = f" in {path.rstrip('.')}" if path else ""
    return InvalidRequest(
        f"the body has an unknown field{at}; docs/reference/openapi.json lists the supported ones"
    )
