"""The reasons for which a listener refuses connections and requests before any work, and the log of
callers that exceed a limit.

The metrics count the refusals. They are neither audited nor logged one by one, so that a
flood fills neither. `LimitedLog` writes `request.limited`, at most once a minute for each caller,
and a bounded number of lines a minute. Callers are counted by identity, because one identity can
have many certificates. Unauthenticated clients are not logged: they can choose their addresses and
would fill the table.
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
"""The most callers that are logged within one `LOG_INTERVAL_S`."""


class Refused(StrEnum):
    """Why a connection or a request was refused."""

    CROWD = "crowd"
    """Too many unfinished handshakes, from its address or in total."""
    HANDSHAKE = "handshake"
    """The TLS handshake failed: no trusted certificate, a timeout, or a disconnect."""
    CERTIFICATE = "certificate"
    """TLS accepts the certificate, but it is of another trust domain or has expired since."""
    CONNECTIONS = "connections"
    """Too many open connections, of its identity or address, or in total."""
    SLOW = "slow"
    """The request was not complete in time."""
    LARGE = "large"
    """The head is too large, or the message is larger than any route's body."""
    RATE = "rate"
    """429: the caller sends requests too often."""
    CONCURRENCY = "concurrency"
    """429: too many requests at the same time, of this caller or in total."""
    BODY = "body"
    """413: the body is larger than the route allows."""
    SESSIONS = "sessions"
    """The caller opens agent sessions too often."""


CountRefused = Callable[[Refused], None]


def ignore_refusal(_why: Refused) -> None:
    """Count nothing: for listeners that only this machine can reach."""


@dataclass(slots=True)
class LimitedLog:
    """Logs the callers that exceed a listener's limits, each at most once a minute."""

    clock: Clock
    listener: str
    _logged_at_s: dict[str, float] = field(default_factory=dict)
    """Identity -> when it was last logged, oldest first."""

    def note(self, caller: Caller | None, address: str, why: Refused) -> None:
        """Log a caller that exceeded a limit, unless it was logged within the last minute."""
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
