"""Runs a manager's API in the test's process, on a real store. There is no TLS: the caller's
identity is put directly into the ASGI scope."""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from starlette.types import ASGIApp, Message

from strongroom.cluster.api.limits import Limits, Rate, RateLimiter
from strongroom.cluster.api.refused import LimitedLog
from strongroom.cluster.api.request_log import RequestLog
from strongroom.cluster.api.router import operation_of
from strongroom.cluster.features.metrics.counters import Metrics
from strongroom.cluster.manager.use_cases import UseCases
from strongroom.cluster.protocol.identity import Caller, Kind, SpiffeId
from strongroom.cluster.store.records.members import NodeRecord, OperatorRecord, OperatorRole
from strongroom.cluster.store.sealed_store import SealedStore
from tests.harness.components.applications import build_applications
from tests.harness.components.stores import StoreFixture
from tests.harness.documentation.api_schema import validate_response
from tests.unit.control.lab import TRUST_DOMAIN, ControlLab

PLENTY = Rate(per_s=1e6, burst=1e6)
BODY_LIMIT = 4_096


@dataclass(frozen=True)
class ApiResponse:
    """The status, headers and body of an HTTP response."""

    status: int
    headers: Mapping[str, str]
    content: bytes

    @property
    def body(self) -> dict[str, Any]:
        return dict(json.loads(self.content))

    @property
    def revision(self) -> str:
        return self.headers["strongroom-revision"]


@dataclass
class AsgiExchange:
    """Feeds one request body to an ASGI application and records the messages that it sends."""

    pieces: list[bytes]
    sent: list[Message] = field(default_factory=list)

    async def receive(self) -> Message:
        if not self.pieces:
            return {"type": "http.disconnect"}
        body = self.pieces.pop(0)
        return {"type": "http.request", "body": body, "more_body": bool(self.pieces)}

    async def send(self, message: Message) -> None:
        self.sent.append(message)

    def build_response(self) -> ApiResponse:
        headers = {name.decode(): value.decode() for name, value in self.sent[0]["headers"]}
        content = b"".join(message.get("body", b"") for message in self.sent[1:])
        return ApiResponse(self.sent[0]["status"], headers, content)


async def send_request(
    app: ASGIApp,
    method: str,
    target: str,
    body: bytes | Iterable[bytes] = b"",
    *,
    caller: Caller | None = None,
    headers: Mapping[str, str] | None = None,
    address: str = "10.0.0.1",
) -> ApiResponse:
    """Send one request to an ASGI application. A body that is a list is sent in chunks."""
    sent = {name.lower().encode(): value.encode() for name, value in (headers or {}).items()}
    if isinstance(body, bytes):
        sent[b"content-length"] = str(len(body)).encode()
    else:
        sent[b"transfer-encoding"] = b"chunked"
    path, _, query = target.partition("?")
    scope = {
        "type": "http",
        # With ASGI 2.4, a streamed response ignores the disconnect, which comes at once here.
        "asgi": {"version": "3.0", "spec_version": "2.4"},
        "method": method,
        "path": path,
        "raw_path": path.encode(),
        "root_path": "",
        "query_string": query.encode(),
        "headers": list(sent.items()),
        "client": (address, 1),
        "server": ("manager", 7443),
        "scheme": "https",
        "http_version": "1.1",
        "state": {"strongroom.caller": caller},
    }
    exchange = AsgiExchange([body] if isinstance(body, bytes) else list(body))
    await app(scope, exchange.receive, exchange.send)
    response = exchange.build_response()
    if operation_of(scope.get("route")) is not None and method != "HEAD":
        validate_response(method, target, response.status, response.content)
    return response


class ApiLab:
    """Runs a manager's two HTTP APIs in the test process: the main API, and the one through which
    new nodes join. Its methods send requests to them without a network.
    """

    def __init__(self, stores: StoreFixture, store: SealedStore) -> None:
        self.control = ControlLab(stores, store)
        self.store = store
        self.ready = (True, "")
        self.metrics = Metrics()
        self.cases = UseCases.build(
            store, TRUST_DOMAIN, "m1", stores.clock, stores.entropy, admits_managers=False
        )
        applications = build_applications(self.cases, health=lambda: self.ready)
        self.api = self._add_middleware(applications.create_api())
        self.local_api = applications.create_local_api()
        self.join_api = self._add_middleware(applications.create_join_api())

    def _add_middleware(self, app: ASGIApp) -> ASGIApp:
        clock = self.control.clock
        limits = Limits(
            app, RateLimiter(PLENTY, clock), RateLimiter(PLENTY, clock), 64, lambda _: BODY_LIMIT,
            LimitedLog(clock, "api"),
        )  # fmt: skip
        return RequestLog(limits, clock, self.control.entropy, self.metrics, "api")

    async def initialise(self) -> None:
        """Fill the store with a minimal cluster: its certificate authorities, one manager, and two
        operators, `ada` (an admin) and `aud` (an auditor).
        """
        await self.control.initialise()
        for name, role in (("ada", OperatorRole.ADMIN), ("aud", OperatorRole.AUDITOR)):
            await self.control.write(
                OperatorRecord(id=name, role=role, created_at=0.0, serials=("1",), not_after=9e9)
            )

    async def request(
        self,
        method: str,
        target: str,
        body: object = b"",
        *,
        as_: str = "ada",
        headers: Mapping[str, str] | None = None,
        address: str = "10.0.0.1",
    ) -> ApiResponse:
        """Send a request to the manager's API, authenticated as the operator whose name is `as_`,
        and return the response. `body` is encoded as JSON unless it is already bytes.
        """
        caller = build_caller(Kind.OPERATOR, as_) if as_ else None
        return await send_request(
            self.api,
            method,
            target,
            _encode_body(body),
            caller=caller,
            headers=headers,
            address=address,
        )

    async def send_anonymously(self, method: str, target: str, body: object = b"") -> ApiResponse:
        """Send a request without a client certificate to the API through which new nodes join, and
        return the response.
        """
        return await send_request(self.join_api, method, target, _encode_body(body))

    async def join_node(self, name: str) -> Caller:
        """Join a new node to the cluster, and return the identity with which it calls the API."""
        node_id = await self.control.join(name)
        stored = self.store.view.nodes.get(node_id)
        assert stored is not None
        assert isinstance(stored.record, NodeRecord)
        return build_caller(Kind.NODE, node_id, int(stored.record.serials[0], 16))


def build_caller(kind: Kind, subject: str, serial: int = 1) -> Caller:
    """Return the `Caller` (an authenticated client's identity) that the API would get from a TLS
    client certificate with this kind, subject and serial number.
    """
    return Caller(SpiffeId(TRUST_DOMAIN, kind, subject), serial, f"{kind}/{subject}", 9e9)


def _encode_body(body: object) -> bytes:
    return body if isinstance(body, bytes) else json.dumps(body).encode()
