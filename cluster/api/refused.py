"""Defines why a manager refuses connections and requests, and logs clients that exceed limits.

Refusals are counted in the metrics. They are not recorded individually, so that a flood cannot fill
the log or the audit log. `LimitedLog` writes the event `request.limited` at most once a minute for
each client, and for a bounded number of clients.

Clients are told apart by identity, because one identity can have many certificates. Unauthenticated
clients are not logged, because they could vary their IP address and crowd out all other clients.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

import structlog

from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.identity import Caller

log = structlog.get_logger(__name__)

LOG_INTERVAL_S: Final = 60.0
MAX_LOGGED_CALLERS: Final = 1_000
"""The maximum number of clients logged for exceeding a limit, per `LOG_INTERVAL_S`."""


class Refused(StrEnum):
    """Why a connection or a request was refused."""

    CROWD = "crowd"
    """Too many TLS handshakes are unfinished, either from the client's address or in total."""
    HANDSHAKE = "handshake"
    """The TLS handshake failed: no trusted certificate, a timeout, or a disconnect."""
    CERTIFICATE = "certificate"
    """The client's certificate passed TLS, but has expired or has the wrong trust domain."""
    CONNECTIONS = "connections"
    """Too many connections are open, either from this client or in total."""
    SLOW = "slow"
    """The client did not finish sending its request before the timeout."""
    LARGE = "large"
    """The request's headers, or the request as a whole, exceed the server's size limit."""
    RATE = "rate"
    """429: the caller sends requests too often."""
    CONCURRENCY = "concurrency"
    """HTTP 429: too many requests are in progress, either from this client or in total."""
    BODY = "body"
    """413: the body is larger than the route allows."""
    SESSIONS = "sessions"
    """The caller opens agent sessions too often."""


CountRefused = Callable[[Refused], None]


def ignore_refusal(_why: Refused) -> None:
    """Do nothing. This is the `count_refused` callback of servers that count no refusals."""


@dataclass(slots=True)
class LimitedLog:
    """Logs the callers that exceed a listener's limits, each at most once a minute."""

    clock: Clock
    listener: str
    _logged_at_s: dict[str, float] = field(default_factory=dict)
    """When each client identity was last logged for exceeding a limit, oldest first."""

    def note(self, caller: Caller | None, address: str, why: Refused) -> None:
        """Log a warning that `caller` has exceeded the limit named by `why`.

        Each caller is logged at most once a minute. Anonymous clients (None) are never logged.
        """
        if caller is None:
            return
        identity = str(caller.identity)
        now_s = self.clock.monotonic_s()
        self._forget_before(now_s - LOG_INTERVAL_S)
        if identity in self._logged_at_s or len(self._logged_at_s) >= MAX_LOGGED_CALLERS:
            return
        self._logged_at_s[identity] = now_s
        log.warning(
            "request.limited",
            listener=self.listener,
            caller=identity,
            address=address,
            reason=why.value,
        )

    def _forget_before(self, moment_s: float) -> None:
        """Forget the callers that were logged at or before `moment_s`."""
        while self._logged_at_s:
            oldest = next(iter(self._logged_at_s))
            if self._logged_at_s[oldest] > moment_s:
                return
            del self._logged_at_s[oldest]
