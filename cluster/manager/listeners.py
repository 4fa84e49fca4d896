"""Creates a manager's two TLS listeners, for the main API and the join API.

The listeners limit the rate and size of requests, and disconnect clients whose access is revoked.
"""

import asyncio
import socket
from typing import Final

import uvicorn
from starlette.types import ASGIApp

from strongroom.cluster.api.error_map import error_response
from strongroom.cluster.api.limits import VALUE_BYTES, Limits, Rate, RateLimiter
from strongroom.cluster.api.listener import Listener
from strongroom.cluster.api.peer import ConnectionRegistry, connection_places, peer_protocols
from strongroom.cluster.api.refused import LimitedLog, Refused
from strongroom.cluster.api.request_log import RequestCounters, RequestLog
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.keys.certificate import ManagerCertificate
from strongroom.cluster.pki.tls import LiveContext
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.identity import Kind as IdentityKind
from strongroom.cluster.protocol.identity import SpiffeId
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NodeRecord, OperatorRecord
from strongroom.cluster.store.view import ViewChange

JSON_BYTES: Final = 256 * 1024
JOIN_BYTES: Final = 16 * 1024
LOGIN_BYTES: Final = 256 * 1024
"""The maximum size of a login request's body.

The limit is large because the body has two tokens from the identity provider, and each token may
list all of the user's groups.
"""
API_RATE: Final = Rate(per_s=5_000, burst=10_000)
"""The API's rate limit for the requests of each authenticated client."""
JOIN_RATE: Final = Rate(per_s=5, burst=50)
"""The request rate that the join listener allows for each client address."""
SESSION_RATE: Final = Rate(per_s=2, burst=50)
"""The rate at which one client may open agent sessions, including short bursts of reconnects."""
API_CONCURRENCY: Final = 512
OPERATOR_CONCURRENCY: Final = 128
"""How many of the API's slots for concurrent requests are reserved for operators.

Nodes cannot take these slots. So even if a node floods the API, an operator can still evict it.
"""
JOIN_CONCURRENCY: Final = 64
LISTENERS: Final = ("api", "join")
"""The names that metrics use for the listeners on ports 7443 and 7444."""
CUT_AFTER_S: Final = 2.5
"""The delay before a revoked node's connections are closed.

The delay gives the node 2 seconds to wipe its secret files.
"""


class Listeners:
    """Creates a manager's two TLS listeners, which share one registry of open connections."""

    def __init__(
        self,
        *,
        certificate: ManagerCertificate,
        trust_domain: str,
        clock: Clock,
        entropy: Entropy,
        metrics: RequestCounters,
    ) -> None:
        self._certificate = certificate
        self._trust_domain = trust_domain
        self._clock = clock
        self._entropy = entropy
        self._metrics = metrics
        self._refused = {name: metrics.refusing(name, Refused) for name in LISTENERS}
        self._limited = {name: LimitedLog(clock, name) for name in LISTENERS}
        self._registry = ConnectionRegistry(
            trust_domain,
            clock,
            on_eviction=lambda: self._refused["join"](Refused.CONNECTIONS),
            places=connection_places(),
            limited=self._limited["api"],
        )
        certificate.on_distrust = self._registry.cut_untrusted

    def create_api(self, app: ASGIApp) -> Listener:
        """Return the listener of port 7443, which requires a client certificate."""
        limits = Limits(
            app=self._log_requests(app, "api"),
            limiter=RateLimiter(API_RATE, self._clock),
            sessions=RateLimiter(SESSION_RATE, self._clock),
            concurrency=API_CONCURRENCY,
            body_bytes=_body_limit,
            limited=self._limited["api"],
            count_refused=self._refused["api"],
            reserved=OPERATOR_CONCURRENCY,
        )
        return self._create_listener(limits, self._certificate.api_context)

    def create_join(self, app: ASGIApp) -> Listener:
        """Return the listener of port 7444, for callers that have no certificate yet."""
        limits = Limits(
            app=self._log_requests(app, "join"),
            limiter=RateLimiter(JOIN_RATE, self._clock),
            sessions=RateLimiter(SESSION_RATE, self._clock),
            concurrency=JOIN_CONCURRENCY,
            body_bytes=lambda path: LOGIN_BYTES if path == "/v1/login" else JOIN_BYTES,
            limited=self._limited["join"],
            count_refused=self._refused["join"],
        )
        return self._create_listener(limits, self._certificate.join_context)

    async def refuse_all(
        self, error: ClusterError, api_socket: socket.socket, join_socket: socket.socket
    ) -> None:
        """Respond to every request with `error` until cancelled, and then close the sockets."""
        refusal = error_response(error)
        async with asyncio.TaskGroup() as group:
            group.create_task(self.create_api(refusal).serve([api_socket]))
            group.create_task(self.create_join(refusal).serve([join_socket]))

    def on_change(self, change: ViewChange) -> None:
        """Disconnect the nodes, operators and managers whose access `change` revokes.

        If a certificate authority changed, also trigger a check of this manager's TLS certificate.
        """
        for kind, record_id, _before, after in change.changed:
            if isinstance(after, NodeRecord) and after.revoked_at is not None:
                self._close_connections(IdentityKind.NODE, record_id, CUT_AFTER_S)
            elif isinstance(after, OperatorRecord) and after.removed_at:
                self._close_connections(IdentityKind.OPERATOR, record_id, 0.0)
            elif kind is Kind.AUTHORITY:
                self._certificate.wake()
            elif isinstance(after, ManagerRecord) and after.state is ManagerState.REMOVING:
                self._close_connections(IdentityKind.MANAGER, record_id, 0.0)

    def _close_connections(self, kind: IdentityKind, subject: str, after_s: float) -> None:
        identity = str(SpiffeId(self._trust_domain, kind, subject))
        asyncio.get_running_loop().call_later(after_s, self._registry.cut, identity)

    def _log_requests(self, app: ASGIApp, listener: str) -> ASGIApp:
        # The request log is inside the limits, so that refused requests cannot fill the disk.
        # `LimitedLog` logs each limited caller once a minute.
        return RequestLog(app, self._clock, self._entropy, self._metrics, listener)

    def _create_listener(self, limits: Limits, context: LiveContext) -> Listener:
        http, websocket = peer_protocols(self._registry, limits.count_refused)
        config = uvicorn.Config(
            limits,
            http=http,
            ws=websocket,
            ws_max_size=wire.MAX_AGENT_MESSAGE_BYTES,
            ws_per_message_deflate=False,
            ssl_context_factory=lambda _config, _default: context.front,
            log_config=None,
            access_log=False,
            server_header=False,
            proxy_headers=False,
            timeout_graceful_shutdown=2,
            lifespan="off",
        )
        return Listener(config, limits.count_refused)


def _body_limit(path: str) -> int:
    # Docker's clients and imports send values in base64.
    if path.endswith(("/secrets/create", "/configs/create")) or path.startswith("/v1/imports/"):
        return VALUE_BYTES * 4 // 3 + JSON_BYTES
    # The settings of a sign-on may have a system's whole bundle of CA certificates.
    is_large = path.startswith(("/v1/secrets", "/v1/configs", "/v1/sign-on"))
    return VALUE_BYTES if is_large else JSON_BYTES
