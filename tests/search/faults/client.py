"""A test API client that resends a write with the same request id until the outcome is known.

The test clients track the newest store revision that any of them has seen. Each read demands data
that is at least that new. This should make reads linearizable on every manager, and the test checks
that it does.
"""

import contextlib
import json
import random
import ssl
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from strongroom.cluster.protocol.errors import ClusterError, OutcomeUnknown, Unavailable
from strongroom.cluster.protocol.https_client import Response, request
from strongroom.cluster.protocol.ids import Revision, format_id
from tests.harness.clusters.running import TRUST_DOMAIN
from tests.search.faults.history import FOREVER, History, Operation

EXCHANGE_S: Final = 6.0
"""The timeout of one HTTP request. A suspended manager blocks a client for this long."""
TIMEOUT_S: Final = 25.0
"""How long a client keeps resending a write before it records the outcome as unknown."""
RETRYABLE: Final = frozenset({401, 429, 500, 502, 503, 504})


@dataclass(slots=True)
class NewestRevision:
    """Tracks the newest store revision that any test client has seen in a response."""

    text: str = ""
    _number: int = -1
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def see(self, text: str) -> None:
        """Parse `text`, the revision in a manager's response, and keep it if it is the newest."""
        if not text:
            return
        number = Revision.parse(text).number
        with self._lock:
            if number > self._number:
                self._number, self.text = number, text


@dataclass(slots=True)
class ApiResponse:
    """A manager's response, with its JSON body parsed."""

    status: int
    body: Mapping[str, Any]
    headers: Mapping[str, str]
    content: bytes = b""

    @property
    def code(self) -> str:
        """The error code in the response's body, or an empty string if there is none."""
        found = self.body.get("error", self.body)
        return str(found.get("code", "")) if isinstance(found, dict) else ""


@dataclass(frozen=True, slots=True)
class UnresolvedWrite:
    """A write whose outcome is unknown, with everything needed to resend it."""

    operation: Operation
    sent_at: float
    method: str
    path: str
    body: bytes
    headers: Mapping[str, str]
    interpret: Callable[[ApiResponse], Operation] | None


@dataclass(slots=True)
class Client:
    """A test client for the managers' API, which records its operations in a shared history.

    Each client has its own random number generator.
    """

    name: str
    history: History
    newest: NewestRevision
    random: random.Random
    context: Callable[[], ssl.SSLContext]
    endpoints: Callable[[], Sequence[str]]
    began: float
    gives_up: float = 0.1
    """The probability that the client abandons a write after a failed attempt.

    The write's outcome then remains unknown.
    """
    unresolved: list[UnresolvedWrite] = field(default_factory=list)
    """The writes with unknown outcomes; all clients share this list."""

    def now(self) -> float:
        """Return the number of seconds since the test run began."""
        return time.monotonic() - self.began

    def run(
        self,
        operation: Operation,
        method: str,
        path: str,
        body: bytes | Mapping[str, Any] | None = None,
        interpret: Callable[[ApiResponse], Operation] | None = None,
    ) -> ApiResponse | None:
        """Send an HTTP request, and record it in the history as `operation`, with its outcome.

        `interpret` is an optional function that extracts the operation's result from the response.
        If a write's outcome is unknown, the write goes into `self.unresolved`, to be resent later.
        """
        content = body if isinstance(body, bytes) else json.dumps(body).encode() if body else b""
        writes = method != "GET" and operation.action != "issue"
        # Take the start time before the newest revision: a write that ends between is concurrent.
        started = replace(
            operation, number=self.history.next_number(), client=self.name, start=self.now()
        )
        headers = {}
        if operation.action != "issue" and self.newest.text:
            headers["strongroom-revision"] = self.newest.text
        if writes:
            headers["strongroom-request-id"] = format_id(self.random.randbytes(16))
        response, sends, manager = self._send_until_definite(
            method, path, content, headers, writes=writes
        )
        done = replace(started, sends=sends, manager=manager)
        if response is not None:
            done = self._with_outcome(done, response, interpret)
        if done.outcome == "unknown" and not writes:
            return response  # a read without a response says nothing
        if done.outcome == "unknown":
            self.unresolved.append(
                UnresolvedWrite(done, self.now(), method, path, content, headers, interpret)
            )
        else:
            self.history.add(done)
        return response

    def send_unrecorded(
        self,
        method: str,
        path: str,
        body: bytes | Mapping[str, Any] | None = None,
        *,
        writes: bool = True,
    ) -> ApiResponse | None:
        """Send an API request without recording it in the operation history.

        Pass `writes=False` for a request that changes nothing, and so needs no request id. Return
        the response, or None if the outcome is unknown.
        """
        content = body if isinstance(body, bytes) else json.dumps(body).encode() if body else b""
        headers = {"strongroom-request-id": format_id(self.random.randbytes(16))} if writes else {}
        response, _, _ = self._send_until_definite(method, path, content, headers, writes=writes)
        return response

    def resolve(self, left: UnresolvedWrite) -> None:
        """Resend the write in `left`, whose outcome is unknown, and record the result.

        The original request id is reused. Call this only after all earlier attempts have ended.
        Otherwise an earlier attempt could succeed after a failure was recorded.
        """
        response, _, manager = self._send_until_definite(
            left.method, left.path, left.body, dict(left.headers), writes=True
        )
        done = replace(left.operation, manager=manager, sends=left.operation.sends + 1)
        if response is not None:
            done = self._with_outcome(done, response, left.interpret)
        self.history.add(done)

    def _send_until_definite(
        self, method: str, path: str, body: bytes, headers: dict[str, str], *, writes: bool
    ) -> tuple[ApiResponse | None, int, str]:
        deadline = self.now() + TIMEOUT_S
        sends = 0
        uncertain = False
        endpoints = list(self.endpoints())
        self.random.shuffle(endpoints)
        for endpoint in endpoints * 100:
            sends += 1
            response, arrived = self._send(endpoint, method, path, body, headers)
            if response is not None and response.status not in RETRYABLE:
                # A refusal proves nothing if an earlier attempt may still take effect.
                definite = response if response.status < 300 or not uncertain else None
                return definite, sends, endpoint
            if not writes:
                return None, sends, endpoint
            uncertain = uncertain or arrived
            if self.now() > deadline or self.random.random() < self.gives_up:
                break
            time.sleep(self.random.uniform(0.02, 0.3))
        return None, sends, ""

    def _send(
        self, endpoint: str, method: str, path: str, body: bytes, headers: Mapping[str, str]
    ) -> tuple[ApiResponse | None, bool]:
        """Send a request; return the response or None, and whether the request may have arrived."""
        try:
            reply = request(
                [endpoint], method, path, body=body, headers=headers, context=self.context(),
                trust_domain=TRUST_DOMAIN, timeout_s=EXCHANGE_S, monotonic_s=time.monotonic,
            )  # fmt: skip
        except Unavailable as error:
            return None, method == "GET" or isinstance(error, OutcomeUnknown)
        except ClusterError, OSError:
            return None, True
        return _read(reply), True

    def _with_outcome(
        self,
        operation: Operation,
        response: ApiResponse,
        interpret: Callable[[ApiResponse], Operation] | None,
    ) -> Operation:
        revision = response.headers.get("strongroom-revision", "")
        self.newest.see(revision)
        ended = replace(operation, end=self.now(), revision=revision.rpartition(".")[2])
        if response.status >= 300:
            if operation.action == "read" and response.status == 404:
                return replace(ended, outcome="ok", result=None)
            if operation.action in {"read", "issue"}:
                return replace(operation, end=FOREVER)
            return replace(ended, outcome="fail", error=response.code)
        found = interpret(response) if interpret is not None else operation
        return replace(ended, outcome="ok", result=found.result, value=found.value)


def _read(reply: Response) -> ApiResponse:
    body: Mapping[str, Any] = {}
    if not reply.headers.get("content-type", "").startswith("application/octet-stream"):
        with contextlib.suppress(ValueError):
            body = json.loads(reply.body)
    return ApiResponse(reply.status, body, reply.headers, reply.body)
