"""Translates between HTTP requests and the operations in `cluster.control`.

The operations know nothing of HTTP. `Edge` gives them a *principal*: the caller, identified by the
client's certificate, together with the caller's rights. It also turns their results into responses.

A manager's view can lag, but a request must see every change that was acknowledged before it began.
So `Edge` waits at a barrier before it authenticates the caller. A barrier needs a majority:

- Status, metrics, the trust bundle and root's reads wait at most `BRIEF_S`, and then go on, because
  they are needed to repair a cluster. All other requests are refused without a majority.
- On a full or damaged store, a barrier can fail although there is a majority. Requests then go on,
  except previews and the writes of members and deployers.

Deliveries to nodes have their own barrier, in `cluster.dispatcher`.

A barrier cannot show that the whole store went back in time. So each response carries the store's
revision, and the client sends that revision with its next request. The requests that go on without
a majority do not wait for that revision, because this manager may never get it.

`LocalEdge` serves the admin socket. Root on a manager's machine can use that socket even if no
operator can log in. It needs no certificate, and has none of the network API's limits. Its requests
run as `local-root`, whose rights are defined in `cluster.control.policy`.
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from typing import Final
from urllib.parse import quote

from fastapi import Request
from starlette.requests import HTTPConnection
from starlette.responses import Response
from starlette.types import ASGIApp, Receive, Scope, Send

from strongroom.cluster.api import error_map
from strongroom.cluster.api.peer import caller_of
from strongroom.cluster.api.request_log import MANAGERS, RENEW, REQUEST_ID, REQUEST_ID_HEADER
from strongroom.cluster.control.callers import LOCAL_ROOT, principal_of
from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.refusals import Refusals
from strongroom.cluster.control.requests import MAX_REASON, RequestContext, Result
from strongroom.cluster.control.rules.identity.authorities import must_renew
from strongroom.cluster.control.rules.recovery.nodes_ahead import is_revert_reported
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.protocol.ids import Revision, is_id
from strongroom.cluster.store.records.cluster import ManagerState
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.view import View, ViewChange


async def long_poll[T](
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
BRIEF_S: Final = 2.0
"""How long a request that must also work without a majority waits at the barrier."""
_UNCONFIRMED: Final = (
    "no majority of managers is reachable, and this manager's own data are too old to answer you; "
    "as root on a manager, run `strongroom status --admin-socket`"
)


@dataclass(frozen=True, slots=True)
class Edge:
    """Authenticates a manager's HTTP requests, and turns results into HTTP responses."""

    store: SealedStore
    entropy: Entropy
    refusals: Refusals
    _waiting: FairSlots = field(default_factory=lambda: FairSlots(WAITING, RESERVED_WAITING))

    async def barrier(self) -> bool:
        """Wait until the view has every change that any manager has acknowledged so far.

        Raises Unavailable if this manager cannot reach a majority. Returns False if the barrier
        failed because the store is full or damaged: operators must still be able to repair it.
        """
        self.store.majority.check()
        if self.store.view.faults:
            return await self.brief_barrier()
        try:
            await self._wait_for_others()
        except errors.StorageFull, errors.IntegrityError:
            return False
        return True

    async def brief_barrier(self) -> bool:
        """Wait like `barrier`, but for at most `BRIEF_S`, and return False after any failure."""
        with suppress(errors.ClusterError, TimeoutError):
            async with asyncio.timeout(BRIEF_S):
                await self._wait_for_others()
            return True
        return False

    async def _wait_for_others(self) -> None:
        if self._has_other_managers():
            await self.store.barrier()

    def _has_other_managers(self) -> bool:
        # A manager acknowledges a write only once its view has it, so the only one cannot lag. It
        # cannot miss a second manager either, because it has admitted that manager itself.
        managers = self.store.view.managers
        states = [stored.record.state for stored in managers.intact()]
        return managers.has_damage or len(states) - states.count(ManagerState.REMOVED) != 1

    async def principal(self, request: Request) -> Principal:
        """Wait at the barrier, authenticate a request, and return the caller with their rights.

        Raises NoQuorum if the caller is an operator and this manager cannot reach a majority.
        """
        kind = _get_kind(request)
        if kind is Kind.OPERATOR:
            await self._barrier_for(request)
            return await self._authenticate(request)
        if kind is Kind.NODE:
            with suppress(errors.Unauthenticated):  # it may have just joined at another manager
                return await self._authenticate(request)
        return await self.last_known_principal(request)

    async def last_known_principal(self, request: Request) -> Principal:
        """Authenticate `request` from this manager's records, even if it has lost the majority.

        Use this method for requests that are needed to diagnose or repair a cluster.
        """
        is_current = await self.brief_barrier()
        try:
            await self.catch_up(request, may_lag=not is_current)
            return self._identify(request, is_current=is_current)
        except errors.ClusterError:
            may_lag = self.store.majority.is_lost or not (is_current or self.store.view.faults)
            if may_lag and _get_kind(request) is Kind.OPERATOR:
                self._name_other_managers(request)
                raise errors.NoQuorum(_UNCONFIRMED) from None
            raise

    async def _barrier_for(self, request: Request) -> bool:
        """Wait like `barrier`. After a failure, tell the operator which managers to try instead."""
        try:
            return await self.barrier()
        except errors.Unavailable:
            self._name_other_managers(request)
            raise

    def _name_other_managers(self, request: Request) -> None:
        """Add the managers' addresses to the response, if the caller is a known operator."""
        if _get_kind(request) is Kind.OPERATOR:
            with suppress(errors.ClusterError):
                principal_of(caller_of(request.scope), self.store.view)
                request.scope[MANAGERS] = _list_managers(self.store.view)

    def audit_certificate(self, connection: HTTPConnection, error: errors.ClusterError) -> None:
        """Record that an operator's certificate, or that of an evicted node, was refused.

        Other nodes are left out: they retry for as long as they wait for admission.
        """
        caller, scope = caller_of(connection.scope), connection.scope
        if caller and (caller.identity.kind is Kind.OPERATOR or isinstance(error, errors.Evicted)):
            address = connection.client.host if connection.client else ""
            request = f"{scope.get('method', 'GET')} {quote(scope['path'])}"[:MAX_REASON]
            self.refusals.note_certificate(caller, address, request, error.problem)

    async def _authenticate(self, request: Request, *, is_current: bool = True) -> Principal:
        await self.catch_up(request)
        return self._identify(request, is_current=is_current)

    def _identify(self, request: Request, *, is_current: bool) -> Principal:
        """Return the caller's rights. A refusal is audited, unless the view may be outdated."""
        address = request.client.host if request.client else ""
        try:
            principal = principal_of(caller_of(request.scope), self.store.view, address)
        except (errors.Unauthenticated, errors.Evicted) as error:
            if is_current:
                self.audit_certificate(request, error)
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
        if principal.caller is None:
            return principal
        return principal_of(principal.caller, self.store.view, principal.address)

    def revision(self) -> str:
        """Return the newest revision that this manager has seen, as a header's value."""
        return str(self.store.revision(self.store.view.revision))

    async def context(self, request: Request, *, is_preview: bool = False) -> RequestContext:
        """Authenticate a write request, and return the `RequestContext` that a write needs.

        The context holds the principal, the request's id and a digest of the request. The id and
        the digest let a manager recognise a retry. A request without an id gets a random one, and
        cannot be retried safely.
        """
        is_current = await self._barrier_for(request)
        principal = await self._authenticate(request)
        if not is_current and (is_preview or principal.role in {Role.MEMBER, Role.DEPLOYER}):
            # No transaction would notice an outdated view. A preview has none, and these roles'
            # rights depend on the absence of records, such as a node reserved for a label.
            await self.store.barrier()
            principal = self.current(principal)
        return await self._build_context(request, principal)

    async def context_without_barrier(self, request: Request) -> RequestContext | None:
        """Return the context of an admin's write without waiting, or None for any other caller.

        Use it only for a write whose transaction compares all that it reads, and run that write
        inside `unless_cut_off`. If it is refused, repeat it with `context`, because the refusal
        may rest on an outdated view.
        """
        if self.store.majority.is_in_doubt:
            return None  # only a barrier can refuse the write with a known outcome
        with suppress(errors.ClusterError):
            self.store.majority.check()
            principal = await self._authenticate(request, is_current=False)
            if principal.role is Role.ADMIN:
                return replace(await self._build_context(request, principal), skips_barrier=True)
        return None

    def unless_cut_off(self) -> AbstractAsyncContextManager[None]:
        """Return a block for a write that skipped the barrier; it ends when a barrier would.

        A manager that has just been cut off would wait long for its transaction. The block raises
        OutcomeUnknown instead, so that the client repeats the write at another manager.
        """
        return self.store.majority.expected() if self._has_other_managers() else nullcontext()

    async def _build_context(self, request: Request, principal: Principal) -> RequestContext:
        sent_id = request.headers.get(REQUEST_ID_HEADER)
        if sent_id is not None and not is_id(sent_id):
            raise errors.InvalidRequest(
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

    async def catch_up(self, request: Request, *, may_lag: bool = False) -> None:
        """Wait until this manager has the revision in the request's header.

        This lets a client read its own writes on any manager. With `may_lag`, only the revision's
        incarnation is required: a manager that a recovery has left behind must not respond.
        """
        text = request.headers.get(error_map.REVISION_HEADER)
        if text is None:
            return
        seen, view = Revision.parse(text), self.store.view
        is_ahead = seen.incarnation == self.store.incarnation and seen.number > view.revision
        if is_ahead and may_lag:
            return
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


def _get_kind(request: Request) -> Kind | None:
    caller = caller_of(request.scope)
    return None if caller is None else caller.identity.kind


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
            raise errors.InvalidRequest("labels have the form KEY=VALUE, each key once")
        labels[key] = value
    return labels


class LocalEdge(Edge):
    """The `Edge` for the admin socket, which authenticates every request as `local-root`."""

    def _identify(self, request: Request, *, is_current: bool) -> Principal:  # noqa: ARG002
        """Return the `local-root` principal."""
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
        except errors.ClusterError as error:
            await error_map.error_response(error)(scope, receive, send)
        else:
            await found(scope, receive, send)

    return app
