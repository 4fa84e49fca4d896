"""ASGI middleware that limits request rates, concurrent requests and body sizes.

The limits are checked before any other work, so a refusal normally costs only microseconds.

An authenticated client's requests are counted by its identity, so extra certificates gain it
nothing. Other clients are counted by IP address. `cluster.api.refused` logs the clients that exceed
a limit.
"""

import sys
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from strongroom.cluster.api.error_map import error_response
from strongroom.cluster.api.peer import caller_identity, caller_of
from strongroom.cluster.api.refused import CountRefused, LimitedLog, Refused, ignore_refusal
from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.errors import ClusterError, PayloadTooLarge, TooManyRequests
from strongroom.cluster.protocol.networks import network_of

CALLERS_REMEMBERED: Final = 10_000
"""How many clients the rate limiter tracks before it evicts the least recently seen client."""
CLOSE: Final = (b"connection", b"close")
VALUE_BYTES: Final = 512_000
"""The maximum size of a request body that carries a secret's value.

It is slightly above the maximum size of a secret. So a value that is barely too large still reaches
the route's handler, which checks the exact limit.
"""
LENGTH_DIGITS: Final = 18
"""The maximum number of digits in Content-Length. With more, the body counts as too large."""


@dataclass(frozen=True, slots=True)
class Rate:
    """A rate limit: `per_s` requests per second on average, and up to `burst` at once."""

    per_s: float
    burst: float


@dataclass(slots=True)
class _Bucket:
    tokens: float
    at: float


@dataclass(slots=True)
class RateLimiter:
    """A rate limiter with one token bucket per client, for a bounded number of clients."""

    rate: Rate
    clock: Clock
    _buckets: OrderedDict[str, _Bucket] = field(default_factory=OrderedDict)

    def allow(self, key: str) -> bool:
        """Take a token from a client's bucket, or return False if the bucket is empty."""
        now = self.clock.monotonic_s()
        bucket = self._buckets.pop(key, None) or _Bucket(self.rate.burst, now)
        bucket.tokens = min(self.rate.burst, bucket.tokens + (now - bucket.at) * self.rate.per_s)
        bucket.at = now
        self._buckets[key] = bucket
        if len(self._buckets) > CALLERS_REMEMBERED:
            self._buckets.popitem(last=False)
        if bucket.tokens < 1:
            return False
        bucket.tokens -= 1
        return True


@dataclass(slots=True)
class Limits:
    """ASGI middleware that limits each client's rate, the total concurrency, and body sizes.

    Up to `concurrency` requests can be handled at once. As many again can be uploading their body,
    so slow uploads do not block other requests. `FairSlots` shares both limits between the clients.
    """

    app: ASGIApp
    limiter: RateLimiter
    sessions: RateLimiter
    """Limits how often a caller opens a WebSocket, because each opening writes to the store."""
    concurrency: int
    body_bytes: Callable[[str], int]
    """A function that returns the maximum request body size for a URL path."""
    limited: LimitedLog
    count_refused: CountRefused = ignore_refusal
    reserved: int = 0
    """How many of the slots for concurrent requests are reserved for operators and managers."""
    _arriving: FairSlots = field(init=False)
    _handling: FairSlots = field(init=False)

    def __post_init__(self) -> None:
        self._arriving = FairSlots(self.concurrency, self.reserved)
        self._handling = FairSlots(self.concurrency, self.reserved)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request to the wrapped application, or refuse it if it exceeds a limit."""
        key, preferred = caller_identity(scope) or (_address(scope), False)
        if scope["type"] == "websocket" and not self.sessions.allow(key):
            # Closing before accepting rejects the handshake with 403.
            self._note(scope, Refused.SESSIONS)
            await send({"type": "websocket.close"})
        elif scope["type"] != "http":
            await self.app(scope, receive, send)
        else:
            why = await self._pass_on(key, preferred, scope, receive, send)
            if why is not None:
                self._note(
                    scope, why, named=why is not Refused.CONCURRENCY or self._holds_slots(key)
                )
                error = self._too_large(scope) if why is Refused.BODY else TooManyRequests()
                await _refusal(error)(scope, receive, send)

    def _too_large(self, scope: Scope) -> ClusterError:
        limit = self.body_bytes(scope["path"])
        if limit >= VALUE_BYTES:
            return PayloadTooLarge()  # which names the limit of a value
        return PayloadTooLarge(f"the request is too large; it may have at most {limit:,} bytes")

    async def _pass_on(
        self, key: str, preferred: bool, scope: Scope, receive: Receive, send: Send
    ) -> Refused | None:
        """Pass an HTTP request to the wrapped application, unless it exceeds a limit.

        Return the reason if the request is refused, or else None. `key` identifies the client. If
        `preferred` is true, the client may use the slots reserved for operators and managers.
        """
        if not self.limiter.allow(key):
            return Refused.RATE
        limit = self.body_bytes(scope["path"])
        length = _declared_length(scope)
        if length is None or length > 0:
            if length is not None and length > limit:
                return Refused.BODY
            if not self._arriving.take(key, preferred=preferred):
                return Refused.CONCURRENCY
            try:
                body = await _receive_body(receive, limit)
            finally:
                self._arriving.free(key, preferred=preferred)
            if body is None:
                return Refused.BODY
            receive = _replay_messages(body, receive)
        if not self._handling.take(key, preferred=preferred):
            return Refused.CONCURRENCY
        try:
            await self.app(scope, receive, send)
        finally:
            self._handling.free(key, preferred=preferred)
        return None

    def _holds_slots(self, key: str) -> bool:
        """Return whether the client identified by `key` has requests in progress."""
        return bool(self._arriving.of(key) or self._handling.of(key))

    def _note(self, scope: Scope, why: Refused, *, named: bool = True) -> None:
        self.count_refused(why)
        if named:
            client = scope.get("client")
            self.limited.note(caller_of(scope), client[0] if client else "", why)


async def _receive_body(receive: Receive, limit: int) -> list[Message] | None:
    """Read a request body as ASGI messages. Return None as soon as it exceeds `limit` bytes.

    The size is checked while reading, because a chunked body declares no length. If the client
    disconnects early, the messages so far are returned.
    """
    messages: list[Message] = []
    size = 0
    while True:
        message = await receive()
        messages.append(message)
        size += len(message.get("body", b""))
        if size > limit:
            return None
        if not message.get("more_body", False):
            return messages


def _replay_messages(messages: list[Message], receive: Receive) -> Receive:
    """Return an ASGI receive function that yields `messages` first, and then calls `receive`."""
    messages.reverse()

    async def replay() -> Message:
        return messages.pop() if messages else await receive()

    return replay


def _address(scope: Scope) -> str:
    client = scope.get("client")
    return network_of(client[0]) if client else "local"


def _declared_length(scope: Scope) -> int | None:
    """Return the size of a request's body according to its Content-Length header.

    Returns None for a chunked body, 0 for no body, and `sys.maxsize` for an invalid header.
    """
    for name, value in scope["headers"]:
        if name == b"content-length":
            return int(value) if value.isdigit() and len(value) <= LENGTH_DIGITS else sys.maxsize
        if name == b"transfer-encoding":
            return None
    return 0


def _refusal(error: ClusterError) -> Response:
    response = error_response(error)
    response.raw_headers.append(CLOSE)
    return response
