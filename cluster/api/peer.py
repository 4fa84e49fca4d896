"""Authenticates connections by their TLS client certificates, and closes them on expiry.

TLS checks a certificate only in the handshake, but an agent's connection stays open for days. So a
registry tracks every authenticated connection. It closes a connection when the certificate stops
being valid, for example because its owner was removed. It also limits the connections per peer.

This module is the API's only source of client identities. No HTTP header is trusted to identify a
client. Rights are checked for each request, in `control.callers` and `control.policy`.

uvicorn does not give the application the peer's certificate. So this module puts the identity into
the protocol's `app_state`, which uvicorn copies into `scope["state"]` of every request and
WebSocket. That behaviour is not a public API, so tests/unit/api/test_peer*.py check it against the
pinned version of uvicorn.
"""

import asyncio
import contextlib
import resource
import ssl
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final, cast

import structlog
from uvicorn.protocols.websockets.websockets_sansio_impl import WebSocketsSansIOProtocol
from websockets.exceptions import InvalidState

from strongroom.cluster.api.listener import BoundedHttpProtocol
from strongroom.cluster.api.refused import CountRefused, LimitedLog, Refused, ignore_refusal
from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.host.system import Clock
from strongroom.cluster.pki.tls import caller_from_der
from strongroom.cluster.protocol.api.operators import remove_operator
from strongroom.cluster.protocol.errors import ClusterError, TooManyRequests, Unauthenticated
from strongroom.cluster.protocol.identity import Caller, Kind

log = structlog.get_logger()

_CALLER: Final = "strongroom.caller"
_WHO: Final = "strongroom.who"
CONNECTIONS_PER_PEER: Final = 128
"""The maximum number of open connections per identity, or per anonymous IP address.

Without this limit, one peer could take all file descriptors.
"""
OTHER_DESCRIPTORS: Final = 2_048
"""The number of file descriptors that authenticated connections must leave free.

TLS handshakes, anonymous connections, the storage engine and files need them. At most half of the
process's descriptors are reserved in this way.
"""
RESERVED_CONNECTIONS: Final = 256
"""The number of connection slots that are reserved for operators and managers.

An operator can then still remove a node that floods the manager.
"""
MAX_ANONYMOUS_CONNECTIONS: Final = 512
"""The maximum number of open connections without a client certificate.

At this limit, the oldest connection of the busiest IP address is closed to make room.
"""
LAST_RESPONSE_S: Final = 30.0
"""How long an operator who has removed themselves can still receive the response to that."""


def caller_of(scope: Mapping[str, Any]) -> Caller | None:
    """Return the authenticated client of an ASGI request, or None if it sent no certificate."""
    caller = scope.get("state", {}).get(_CALLER)
    return caller if isinstance(caller, Caller) else None


def is_preferred(caller: Caller) -> bool:
    """Return whether `caller` may use the capacity reserved for operators and managers."""
    return caller.identity.kind is not Kind.NODE


def caller_identity(scope: Mapping[str, Any]) -> tuple[str, bool] | None:
    """Return the client's SPIFFE id, and whether the client has priority under load.

    Operators and managers have priority. Returns None if the client sent no certificate.
    """
    known: tuple[str, bool] | None = scope.get("state", {}).get(_WHO)
    return known or _identify(caller_of(scope))


def _identify(caller: Caller | None) -> tuple[str, bool] | None:
    return None if caller is None else (str(caller.identity), is_preferred(caller))


def connection_places() -> FairSlots:
    """Return a new pool of slots, from which each authenticated connection takes one.

    The size of the pool depends on how many files this process may open.
    """
    descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    total = max(descriptors - OTHER_DESCRIPTORS, descriptors // 2)
    return FairSlots(total, min(RESERVED_CONNECTIONS, total // 4), CONNECTIONS_PER_PEER)


@dataclass(eq=False, slots=True)
class Connection:
    """One open authenticated connection."""

    caller: Caller
    transport: asyncio.Transport
    expiry: asyncio.TimerHandle | None = None
    awaits_last_response: bool = False


class ConnectionRegistry:
    """Tracks authenticated connections, and closes them when their access ends.

    It closes them abruptly, because an orderly TLS shutdown would wait for a peer that is no longer
    trusted. Use the registry only from the event loop's thread.
    """

    def __init__(
        self,
        trust_domain: str,
        clock: Clock,
        look_again_s: float = 60.0,
        on_eviction: Callable[[], None] = lambda: None,
        places: FairSlots | None = None,
        limited: LimitedLog | None = None,
    ) -> None:
        """Create an empty registry of connections.

        - `look_again_s`: how often certificates are checked for expiry, in case the system clock
          jumps.
        - `on_eviction`: called when an anonymous connection is closed to make room for a new
          connection.
        - `places`: the pool from which each authenticated connection takes a slot.
        - `limited`: logs the clients that open too many connections.
        """
        self._on_eviction = on_eviction
        self._places = places or connection_places()
        self._limited = limited
        self._trust_domain = trust_domain
        self._clock = clock
        self._look_again_s = look_again_s
        self._by_transport: dict[asyncio.BaseTransport, Connection] = {}
        self._by_identity: defaultdict[str, set[Connection]] = defaultdict(set)
        self._anonymous: dict[asyncio.Transport, str] = {}
        self._by_address: Counter[str] = Counter()

    def total(self) -> int:
        """Return how many authenticated connections are open."""
        return len(self._by_transport)

    def count(self, identity: str) -> int:
        """Return how many connections this SPIFFE id has open, over all its certificates."""
        return self._places.of(identity)

    def admit(self, transport: asyncio.Transport) -> Caller | None:
        """Register a new connection, and return its authenticated client, or None if anonymous.

        Raises Unauthenticated if the client's certificate has expired or belongs to another
        cluster. Raises TooManyRequests if a connection limit has been reached.
        """
        connection = transport.get_extra_info("ssl_object")
        der = connection.getpeercert(True) if isinstance(connection, _TLS_ENDS) else None
        if der is None:
            self._count_anonymous(transport)
            return None
        caller = caller_from_der(der)
        left_s = caller.not_after_s - self._clock.now_s()
        if caller.identity.trust_domain != self._trust_domain or left_s <= 0:
            raise Unauthenticated
        identity = str(caller.identity)
        if not self._places.take(identity, preferred=is_preferred(caller)):
            if self._limited is not None:
                address = str((transport.get_extra_info("peername") or ("",))[0])
                self._limited.note(caller, address, Refused.CONNECTIONS)
            raise TooManyRequests
        watched = Connection(caller, transport)
        self._by_transport[transport] = watched
        self._by_identity[identity].add(watched)
        self._watch_expiry(watched)
        return caller

    def forget(self, transport: asyncio.BaseTransport) -> None:
        """Remove a closed connection from the registry. Do nothing if it is not registered."""
        address = self._anonymous.pop(cast("asyncio.Transport", transport), None)
        if address is not None:
            self._by_address[address] -= 1
            if not self._by_address[address]:
                del self._by_address[address]
        watched = self._by_transport.pop(transport, None)
        if watched is None:
            return
        if watched.expiry is not None:
            watched.expiry.cancel()
        identity = str(watched.caller.identity)
        self._places.free(identity, preferred=is_preferred(watched.caller))
        same = self._by_identity[identity]
        same.discard(watched)
        if not same:
            del self._by_identity[identity]

    def allow_last_response(self, transport: asyncio.BaseTransport) -> None:
        """Make `cut` wait for a connection that will close itself after its next response."""
        if watched := self._by_transport.get(transport):
            watched.awaits_last_response = True

    def cut(self, identity: str) -> int:
        """Close all connections of the SPIFFE id `identity`; return how many were closed at once.

        A connection that awaits its last response is closed after `LAST_RESPONSE_S` at the latest.
        """
        at_once = []
        for watched in self._by_identity.get(identity, ()):
            if watched.awaits_last_response:
                asyncio.get_running_loop().call_later(LAST_RESPONSE_S, self._cut_if_open, watched)
            else:
                at_once.append(watched)
        return self._cut_all(at_once, "revoked")

    def cut_untrusted(self, authorities: Collection[str]) -> int:
        """Close each connection whose client certificate is from a CA that is no longer trusted.

        `authorities` holds the key ids of the CAs that are still trusted. Returns the number of
        closed connections.
        """
        known = list(self._by_transport.values())
        untrusted = [watched for watched in known if watched.caller.issuer not in authorities]
        return self._cut_all(untrusted, "authority")

    def _count_anonymous(self, transport: asyncio.Transport) -> None:
        peer = transport.get_extra_info("peername")
        if not isinstance(peer, tuple):  # a unix socket: its file mode controls access
            return
        address = str(peer[0])
        if self._by_address[address] >= CONNECTIONS_PER_PEER or not self._has_room(address):
            raise TooManyRequests
        self._by_address[address] += 1
        self._anonymous[transport] = address

    def _has_room(self, address: str) -> bool:
        """Return whether the IP address may open one more anonymous connection.

        At the overall limit, the busiest address loses its oldest connection to make room. But if
        `address` is nearly as busy itself, nothing is closed and the result is False.
        """
        if len(self._anonymous) < MAX_ANONYMOUS_CONNECTIONS:
            return True
        busiest, most = self._by_address.most_common(1)[0]
        if most <= self._by_address[address] + 1:
            return False
        oldest = next(
            transport for transport, source in self._anonymous.items() if source == busiest
        )
        self.forget(oldest)
        self._on_eviction()
        oldest.abort()
        return True

    def _cut_if_open(self, watched: Connection) -> None:
        if watched.transport in self._by_transport:
            self._cut_all([watched], "revoked")

    def _cut_all(self, connections: list[Connection], reason: str) -> int:
        for watched in connections:
            log.info("connection.cut", identity=str(watched.caller.identity), reason=reason)
            self.forget(watched.transport)
            watched.transport.abort()
        return len(connections)

    def _watch_expiry(self, watched: Connection) -> None:
        left_s = watched.caller.not_after_s - self._clock.now_s()
        if left_s <= 0:
            self._cut_all([watched], "expired")
            return
        loop = asyncio.get_running_loop()
        watched.expiry = loop.call_later(
            min(left_s, self._look_again_s), self._watch_expiry, watched
        )


_TLS_ENDS = (ssl.SSLObject, ssl.SSLSocket)


def _is_own_removal(scope: Mapping[str, Any]) -> bool:
    """Return whether a request asks to remove the operator who sent it."""
    if scope["method"] != remove_operator.method or (caller := caller_of(scope)) is None:
        return False
    own_path = remove_operator.path.format(name=caller.identity.subject)
    return caller.identity.kind is Kind.OPERATOR and scope["path"] == own_path


class PeerHttpProtocol(BoundedHttpProtocol):
    """uvicorn's HTTP protocol, extended to add the client's identity to each request's scope.

    Call `peer_protocols` to get a configured subclass.
    """

    registry: ConnectionRegistry

    # uvicorn narrows the argument as well.
    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Authenticate the connection, before any request is read."""
        super().connection_made(transport)
        try:
            caller = self.registry.admit(transport)
        except TooManyRequests:
            # Not logged here: a line for each connection would let a flood fill the disk.
            self.count_refused(Refused.CONNECTIONS)
            transport.abort()
            return
        except ClusterError as error:
            peer = transport.get_extra_info("peername")
            log.warning("connection.refused", peer=peer, code=error.code)
            self.count_refused(Refused.CERTIFICATE)
            transport.abort()
            return
        self.app_state = {**self.app_state, _CALLER: caller, _WHO: _identify(caller)}

    def on_headers_complete(self) -> None:
        """Start the request. If an operator removes themselves, make it the connection's last.

        The removal would otherwise close this connection before the response is sent. A retry is
        refused, so the operator could not learn that the removal succeeded.
        """
        before = self.cycle
        super().on_headers_complete()
        # A queued request must not protect the running one, which could be a backup's download.
        has_started = self.cycle is not before and not self.pipeline
        if has_started and _is_own_removal(self.scope):
            self.cycle.keep_alive = False
            self.registry.allow_last_response(self.transport)

    def connection_lost(self, exc: Exception | None) -> None:
        """Remove the closed connection from the connection registry."""
        self.registry.forget(self.transport)
        super().connection_lost(exc)


class PeerWebSocketProtocol(WebSocketsSansIOProtocol):
    """uvicorn's WebSocket protocol, extended to remove closed connections from the registry."""

    registry: ConnectionRegistry

    def shutdown(self) -> None:
        """Send a close frame when the listener stops, unless the peer is already closing."""
        with contextlib.suppress(InvalidState):
            super().shutdown()

    def connection_lost(self, exc: Exception | None) -> None:
        """Remove the closed connection from the connection registry."""
        self.registry.forget(self.transport)
        super().connection_lost(exc)


def peer_protocols(
    registry: ConnectionRegistry, count_refused: CountRefused = ignore_refusal
) -> tuple[type[PeerHttpProtocol], type[PeerWebSocketProtocol]]:
    """Return HTTP and WebSocket protocol classes that track their connections in `registry`.

    Pass the classes to uvicorn as `http=` and `ws=`. `count_refused` counts refused clients in the
    metrics. Both arguments become class attributes, because uvicorn creates the instances.
    """
    own = {"registry": registry, "count_refused": staticmethod(count_refused)}
    http = type("BoundPeerHttpProtocol", (PeerHttpProtocol,), own)
    websocket = type("BoundPeerWebSocketProtocol", (PeerWebSocketProtocol,), {"registry": registry})
    return cast("type[PeerHttpProtocol]", http), cast("type[PeerWebSocketProtocol]", websocket)
