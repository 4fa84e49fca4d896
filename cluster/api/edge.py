"""Translates between HTTP requests and the operations in `cluster.control`.

The operations know nothing of HTTP. `Edge` gives them a *principal*: the caller, identified by the
client's certificate, together with the caller's rights. It also turns their results into responses.

A client may use a different manager for each request, and must still see its own writes. So each
response carries the store's revision, and the client sends that revision with its next request.
`Edge` then waits until this manager has caught up with the revision.

`LocalEdge` serves the admin socket. Root on a manager's machine can use that socket even if no
operator can log in. It needs no certificate, and has none of the network API's limits. Its requests
run as `local-root`, whose rights are defined in `cluster.control.policy`.
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Final, TypeVar
from urllib.parse import quote

from fastapi import Request
from starlette.responses import Response
from starlette.types import ASGIApp, Receive, Scope, Send

from strongroom.cluster.api import error_map
from strongroom.cluster.api.peer import caller_of
from strongroom.cluster.api.request_log import MANAGERS, RENEW, REQUEST_ID, REQUEST_ID_HEADER
from strongroom.cluster.control.callers import LOCAL_ROOT, principal_of
from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.control.rules.identity.authorities import must_renew
from strongroom.cluster.control.rules.recovery.nodes_ahead import is_revert_reported
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.errors import ClusterError, InvalidRequest, NoQuorum
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.protocol.ids import Revision, is_id
from strongroom.cluster.store.records.cluster import ManagerState
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.view import View, ViewChange

T = TypeVar("T")


async def long_poll(
    view: View,
    look: Callable[[], T],
    is_over: Callable[[T], bool],
    wait_s: float,
    rest_s: Callable[[T], float] = lambda _found: 0.0,
) -> T:
    """Wait up to `wait_s` seconds for the store to reach a certain state; return the last state.

    - `look()` reads the state. It is called at once, and again whenever `view` changes.
    - `is_over(state)` returns True to end the wait.
    - `rest_s(state)` returns a delay before the next `look`, so that a burst of changes costs only
      one call.

    The client could lose its rights during the wait. So `look` must check them each time, with
    `Edge.current`.
    """
    changed = asyncio.Event()

    def on_change(_change: ViewChange) -> None:
        changed.set()

    unsubscribe = view.subscribe(on_change)
    try:
        async with asyncio.timeout(wait_s or None):
            while True:
                changed.clear()
                found = look()
                if not wait_s or is_over(found):
                    return found
                await changed.wait()
                await asyncio.sleep(rest_s(found))
    except TimeoutError:
        return look()
    finally:
        unsubscribe()


WAITING: Final = 256
"""The maximum number of concurrent long polls.

This is half of the limit on concurrent requests, so that other requests can still be served.
"""
RESERVED_WAITING: Final = 64
"""How many of the slots for concurrent long polls are reserved for admins."""


@dataclass(frozen=True, slots=True)
class Edge:
    """Authenticates a manager's HTTP requests, and turns results into HTTP responses."""

    store: SealedStore
    entropy: Entropy
    _waiting: FairSlots = field(default_factory=lambda: FairSlots(WAITING, RESERVED_WAITING))

    async def principal(self, request: Request) -> Principal:
        """Authenticate a request, and return the caller with their current rights.

        If the request carries a revision, first wait until this manager has caught up with it.
        Raises NoQuorum if the caller is an operator and this manager cannot reach a majority.
        """
        if self.store.majority.is_lost:
            self._refuse_operator(request)
        return await self.last_known_principal(request)

    def _refuse_operator(self, request: Request) -> None:
        """Raise NoQuorum if `request` comes from an operator.

        Call this while this manager is cut off from the majority. Its list of operators may then be
        out of date, so it cannot authenticate them reliably.
        """
        caller = caller_of(request.scope)
        if caller is None or caller.identity.kind is not Kind.OPERATOR:
            return
        with suppress(ClusterError):
            principal_of(caller, self.store.view)  # only known operators get the other addresses
            request.scope[MANAGERS] = _list_managers(self.store.view)
        raise NoQuorum

    async def last_known_principal(self, request: Request) -> Principal:
        """Authenticate `request` from this manager's records, even if it has lost the majority.

        Use this method for requests that only read this manager's own state.
        """
        await self.catch_up(request)
        address = request.client.host if request.client else "unknown"
        try:
            principal = principal_of(caller_of(request.scope), self.store.view, address)
        except ClusterError:
            if self.store.majority.is_lost:
                self._refuse_operator(request)
            raise
        # A refusal has the revision that it was decided at, so that the client does not read an
        # older state from another manager afterwards. Unauthenticated clients do not get it.
        if principal.identity is not None:
            error_map.add_revision_header(request, self.revision)
            request.scope[RENEW] = must_renew(self.store.view, principal.identity)
            if principal.identity.kind is Kind.OPERATOR:
                request.scope[MANAGERS] = _list_managers(self.store.view)
        return principal

    def current(self, principal: Principal) -> Principal:
        """Look up the rights of `principal` again, and return an updated `Principal`.

        A long poll calls this method because rights can change while the request waits. Raises
        Unauthenticated if the principal's certificate is no longer accepted.
        """
        caller = principal.caller
        return principal if caller is None else principal_of(caller, self.store.view)

    def revision(self) -> str:
        """Return the newest revision that this manager has seen, as a header's value."""
        return str(self.store.revision(self.store.view.revision))

    async def context(self, request: Request) -> RequestContext:
        """Authenticate a write request, and return the `RequestContext` that a write needs.

        The context holds the principal, the request's id and a digest of the request. The id and
        the digest let a manager recognise a retry. A request without an id gets a random one, and
        cannot be retried safely.
        """
        principal = await self.principal(request)
        sent_id = request.headers.get(REQUEST_ID_HEADER)
        if sent_id is not None and not is_id(sent_id):
            raise InvalidRequest(
                f"{REQUEST_ID_HEADER} takes 26 characters of base32; draw a fresh one"
            )
        body = await request.body()
        scope = request.scope
        content = b"\0".join(
            (scope["method"].encode(), scope["path"].encode(), scope["query_string"], body)
        )
        return RequestContext(
            principal=principal,
            request_id=sent_id or request.scope.get(REQUEST_ID) or self.entropy.id(),
            digest=self._digest(content),
        )

    def _digest(self, content: bytes) -> str:
        """Hash the content of a request with a secret key of the store.

        The digest is stored, and the request may contain a short password. With a plain hash,
        anybody who reads the digest could find that password by brute force.
        """
        return self.store.engine_key("request-digest", hashlib.sha256(content).hexdigest()).hex()

    @asynccontextmanager
    async def waiting(self, principal: Principal, wait_s: float) -> AsyncIterator[None]:
        """Reserve one of the limited slots for long polls during the `with` block.

        If this manager loses the majority, the block is interrupted with NoQuorum, and the client
        tries another manager.

        `wait_s` is how long the client wants to wait. If it is 0, this method does nothing.
        """
        busy = "too many requests are waiting on this manager; try again later, or without `wait`"
        if not wait_s:
            yield
            return
        with self._waiting.occupy(principal, busy):
            async with self.store.majority.required():
                yield

    async def catch_up(self, request: Request) -> None:
        """Wait until this manager has the revision in the request's header.

        This lets a client read its own writes on any manager.
        """
        text = request.headers.get(error_map.REVISION_HEADER)
        if text is None:
            return
        seen, view = Revision.parse(text), self.store.view
        is_ahead = seen.incarnation == self.store.incarnation and seen.number > view.revision
        if is_ahead and is_revert_reported(view):
            await self.store.barrier()  # the revision may be lost, and operators must get in
        else:
            await self.store.catch_up(seen)

    def respond(self, result: Result[Mapping[str, object]]) -> Response:
        """Return a result as a JSON response, with the store's revision in a header."""
        revision = result.body.get("revision")
        header = revision if isinstance(revision, str) else self.revision()
        return error_map.json_response(
            result.body, result.status, {error_map.REVISION_HEADER: header}
        )


def _list_managers(view: View) -> bytes:
    """Return the active managers' API addresses, joined by commas for a response header."""
    records = sorted((stored.record for stored in view.managers.intact()), key=lambda m: m.name)
    active = (record.api_address for record in records if record.state is ManagerState.ACTIVE)
    return quote(",".join(active), safe=",:[]").encode()


def labels_of(pairs: Sequence[str]) -> dict[str, str]:
    """Parse the `key=value` strings of a query into a dictionary of labels.

    Raises InvalidRequest if a string has another form, or if a key occurs twice.
    """
    labels: dict[str, str] = {}
    for pair in pairs:
        key, equals, value = pair.partition("=")
        if not equals or not key or key in labels:
            raise InvalidRequest("labels have the form KEY=VALUE, each key once")
        labels[key] = value
    return labels


class LocalEdge(Edge):
    """The `Edge` for the admin socket, which authenticates every request as `local-root`."""

    async def last_known_principal(self, request: Request) -> Principal:
        """Return the `local-root` principal, after catching up with the request's revision."""
        await self.catch_up(request)
        self.store.view.cluster.check()  # no response can be given without the incarnation
        error_map.add_revision_header(request, self.revision)
        return LOCAL_ROOT


def with_cluster(admin: ASGIApp, cluster: Callable[[], ASGIApp]) -> ASGIApp:
    """Return an ASGI application that serves both `admin` and the cluster API.

    Paths under `/v1/` go to the application that `cluster()` returns. All other paths go to
    `admin`. While the manager is locked, `cluster()` raises an error, which the client receives.
    """

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or not scope["path"].startswith("/v1/"):
            await admin(scope, receive, send)
            return
        try:
            found = cluster()
        except ClusterError as error:
            await error_map.error_response(error)(scope, receive, send)
        else:
            await found(scope, receive, send)

    return app
