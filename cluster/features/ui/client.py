"""Fetches a page's data from the managers, as the operator who started `strongroom ui`.

Only reads: it sends no request that writes, and none that fetches a value.
"""

from argparse import Namespace
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from typing import Any, Final, TypeVar

from strongroom.cluster.client.connection import connect
from strongroom.cluster.client.retained_files import SEEING_ALL
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.errors import InvariantViolation, NotFound, PermissionDenied

AT_ONCE: Final = 8
"""Requests of one page that run at the same time."""

REFUSED_FOR: Final = timedelta(minutes=5)
"""How long an optional request is not repeated after a refusal, which the audit log records."""

T = TypeVar("T")
R = TypeVar("R")


class PageClient:
    """Sends the requests that are needed to render one page.

    Each page has its own connection, so that a renewed, expired or replaced certificate counts at
    once.
    """

    def __init__(self, args: Namespace, cache: dict[str, Any] | None = None) -> None:
        self._connection = connect(args)
        self.context = self._connection.context
        self.managers = self._connection.managers
        self.max_bytes = self._connection.max_bytes
        self.hidden: list[str] = []
        """The names of this page's sections that the operator's role may not see."""
        self.cache = cache if cache is not None else {}
        """Data that views share between renderings, for as long as the command runs."""

    @property
    def sees_all(self) -> bool:
        """Whether the operator's role sees nodes, operators and the audit log."""
        return self.context.role in SEEING_ALL

    def send(self, request: ApiRequest[R]) -> R:
        """Return a manager's response to a read."""
        if request.method != "GET":
            raise InvariantViolation("the web page only reads")
        return self._connection.send(request)

    def send_if_permitted(self, what: str, request: ApiRequest[R]) -> R | None:
        """Return the response or, if it is denied, add `what` to `hidden` and return None."""
        try:
            return self.send(request)
        except PermissionDenied:
            self.hidden.append(what)
            return None

    def send_optional(self, request: ApiRequest[R]) -> R | None:
        """Return the response; None if the operator may not see it, or the managers lack it."""
        key = f"refused {request.target}"
        if key in self.cache and self.now() < self.cache[key] + REFUSED_FOR:
            return None
        try:
            return self.send(request)
        except PermissionDenied:
            self.cache[key] = self.now()
        except NotFound:
            pass
        return None

    def each(self, fetch: Callable[[T], R], wanted: Iterable[T]) -> Sequence[R]:
        """Call `fetch` for all items concurrently, and return the results in order."""
        with ThreadPoolExecutor(AT_ONCE) as threads:
            return list(threads.map(fetch, wanted))

    def now(self) -> datetime:
        """Return the time."""
        return self._connection.clock.now()

    def remember_managers(self, endpoints: Sequence[str]) -> None:
        """Store the managers' addresses, as `strongroom status` does."""
        self._connection.remember_managers(endpoints)
