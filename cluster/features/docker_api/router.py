"""Registers API operations so that they respond as the Docker Engine does.

Unlike in Strongroom's own `/v1` API, a response may be a list or empty, and carries no revision.
"""

from collections.abc import Iterator
from typing import Final, TypeVar

from fastapi import Request
from starlette.responses import Response

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.error_map import json_response
from strongroom.cluster.api.router import P, Register, Router, Stream, pass_request
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.protocol.api.declaration import Operation
from strongroom.cluster.protocol.api.docker import DockerEvent, docker_version

API_VERSION: Final = "1.47"
MIN_API_VERSION: Final = "1.24"
HANDSHAKE: Final = {
    "Api-Version": API_VERSION,
    "Docker-Experimental": "false",
    "Ostype": "linux",
    "Swarm": "active/manager",
}

T = TypeVar("T")


class DockerRouter(Router):
    """A router for the Docker Engine API under one path prefix, such as `/v1.41`."""

    body_reference = f"the reference of Docker's API {API_VERSION}"

    def __init__(self, edge: Edge, prefix: str) -> None:
        super().__init__(edge, prefix=prefix, in_schema=False)

    def query(self, operation: Operation[P, T]) -> Register[Principal, P, T]:
        """Return a decorator that registers the handler of a read-only operation.

        The handler's first argument is the authenticated caller.
        """
        return self._register(operation, self._principal, None)

    def change(self, operation: Operation[P, T]) -> Register[RequestContext, P, T]:
        """Return a decorator that registers the handler of an operation that writes.

        The handler's first argument contains the authenticated caller and the request's id.
        """
        return self._register(operation, self._context, None)

    def events(
        self, operation: Operation[P, Iterator[DockerEvent]]
    ) -> Register[Request, P, Stream]:
        """Register a handler that returns a stream. The handler must authenticate the request."""
        return self._register(operation, pass_request, None)

    def _respond(
        self, operation: Operation[..., object], result: object, edge: Edge | None
    ) -> Response:
        del edge
        if result is None:
            return Response(status_code=operation.status)
        headers = HANDSHAKE if operation.name == docker_version.name else None
        return json_response(result, operation.status, headers)
