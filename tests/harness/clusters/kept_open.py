"""Sends API requests to one manager over a persistent connection for each caller.

A handshake takes most of the processor time of a test's request, on both sides.
"""

import contextlib
import http.client
import ssl
from collections.abc import Mapping
from typing import Self

from tests.harness.clusters.running import (
    ApiResponse,
    Body,
    Credential,
    encode_body,
    parse_response,
)
from tests.harness.documentation.api_schema import validate_in_tests

CONNECTION_ERRORS = (ConnectionError, ssl.SSLEOFError, http.client.RemoteDisconnected)


class ConnectionPool(contextlib.ExitStack):
    """Holds one open HTTPS connection to a manager for each client credential."""

    def __init__(self, address: str) -> None:
        """`address`: host:port of a manager's API."""
        super().__init__()
        self._address = address
        self._connections: dict[Credential, http.client.HTTPSConnection] = {}

    def __enter__(self) -> Self:
        return self

    def call(
        self,
        credential: Credential,
        method: str,
        path: str,
        body: Body = None,
        headers: Mapping[str, str] | None = None,
    ) -> ApiResponse:
        """Send an API request. Retry once if the manager has closed the idle connection."""
        try:
            return self._send_request(credential, method, path, body, headers or {})
        except CONNECTION_ERRORS:
            return self._send_request(credential, method, path, body, headers or {})

    def _send_request(
        self, credential: Credential, method: str, path: str, body: Body, sent: Mapping[str, str]
    ) -> ApiResponse:
        if credential not in self._connections:
            opened = http.client.HTTPSConnection(
                self._address, context=credential.context(), timeout=60
            )
            self._connections[credential] = opened
            self.callback(opened.close)
        connection = self._connections[credential]
        try:
            connection.request(method, path, encode_body(body), sent)
            reply = connection.getresponse()
            headers = {name.lower(): value for name, value in reply.getheaders()}
            content = reply.read()
            validate_in_tests(method, path, reply.status, content)
            return parse_response(reply.status, content, headers)
        except CONNECTION_ERRORS:
            connection.close()
            raise
