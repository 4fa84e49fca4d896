"""Fetches a web page's data from the managers, as the operator who started `strongroom ui`.

This module sends only read requests, and never fetches a secret's value.
"""

from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from typing import Any, Final

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.client.retained_files import SEEING_ALL
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.errors import (
    InvariantViolation,
    NotFound,
    PermissionDenied,
    Unauthenticated,
)

AT_ONCE: Final = 8
"""The maximum number of concurrent API requests while rendering one web page."""

REFUSED_FOR: Final = timedelta(minutes=5)
"""How long the web UI waits before it repeats an optional API request that was denied.

Denied requests are audited, so frequent retries would flood the audit log.
"""


def is_refusal(error: Exception) -> bool:
    """Return whether a manager has decided on a request, so that a repetition would not help."""
    return isinstance(error, Unauthenticated | PermissionDenied | NotFound)


class PageClient:
    """Sends the API requests that are needed to render one web page."""

    def __init__(self, connection: Connection, cache: dict[str, Any] | None = None) -> None:
        self._connection = connection
        self.context = self._connection.context
        self.managers = self._connection.managers
        self.max_bytes = self._connection.max_bytes
        self.hidden: list[str] = []
        """The names of the page sections that the operator is not allowed to see."""
        self.cache = cache if cache is not None else {}
        """A cache shared by all page renderings, which lasts until `strongroom ui` exits."""

    @property
    def sees_all(self) -> bool:
        """Whether the operator's role sees nodes, operators and the audit log."""
        return self.context.role in SEEING_ALL

    def send[R](self, request: ApiRequest[R]) -> R:
        """Send a GET request to a manager, and return the response."""
        if request.method != "GET":
            raise InvariantViolation("the web page only reads")
        return self._connection.send(request)

    def send_if_permitted[R](self, what: str, request: ApiRequest[R]) -> R | None:
        """Send `request` and return the response, or None if permission is denied.

        `what` names the requested data, so that the page can tell the operator which data is
        hidden.
        """
        response = self._send_unless_denied(request)
        if response is None:
            self.hidden.append(what)
        return response

    def send_optional[R](self, request: ApiRequest[R]) -> R | None:
        """Send `request` and return the response, or None on PermissionDenied or NotFound."""
        try:
            return self._send_unless_denied(request)
        except NotFound:
            return None

    def _send_unless_denied[R](self, request: ApiRequest[R]) -> R | None:
        key = f"refused {self.context.role} {request.target}"
        if key in self.cache and self.now() < self.cache[key] + REFUSED_FOR:
            return None
        try:
            return self.send(request)
        except PermissionDenied:
            self.cache[key] = self.now()
            return None

    def each[T, R](self, fetch: Callable[[T], R], wanted: Iterable[T]) -> Sequence[R]:
        """Call `fetch` on each item of `wanted` in parallel, and return the results in order."""
        with ThreadPoolExecutor(AT_ONCE) as threads:
            return list(threads.map(fetch, wanted))

    def now(self) -> datetime:
        """Return the current time."""
        return self._connection.clock.now()

    def remember_managers(self, endpoints: Sequence[str]) -> None:
        """Save the managers' current addresses in the operator's context."""
        self._connection.remember_managers(endpoints)
