"""Injectable sources of time (`Clock`) and randomness (`Entropy`).

No other module of the manager or the agent reads the time or generates random numbers directly.
Other code takes these objects as arguments instead. Tests can therefore pass a subclass that skips
ahead by a year, or that reproduces a failure from a random seed.
"""

import os
import time
from functools import cache, lru_cache, partial
from typing import TYPE_CHECKING, overload

from strongroom.cluster.protocol.ids import ID_SIZE, format_id

if TYPE_CHECKING:
    from collections.abc import Callable
    from datetime import datetime


class Clock:
    """The machine's clocks: wall clock, monotonic clock, and monotonic clock including suspend."""

    def now(self) -> "datetime":
        """Return the wall-clock time as an aware UTC datetime. This clock is not monotonic."""
        return _in_utc()(self.now_s())

    def now_s(self) -> float:
        """Return the wall-clock time in Unix seconds, the format used in stored records."""
        return time.time()

    def skew_s(self) -> float:
        """Return how many seconds the system clock is ahead of `now_s()`; 0 in this class.

        The two can differ on a manager, which adopts the other managers' time if its system clock
        is wrong. The difference matters for certificates, because OpenSSL checks them against the
        system clock.
        """
        return 0.0

    def monotonic_s(self) -> float:
        """Return monotonic time in seconds, excluding system suspend (CLOCK_MONOTONIC)."""
        return time.monotonic()

    def boottime_s(self) -> float:
        """Return seconds since boot, including suspend (CLOCK_BOOTTIME). Leases use this clock."""
        return time.clock_gettime(time.CLOCK_BOOTTIME)


class Entropy:
    """The kernel's random source."""

    def token(self, size: int) -> bytes:
        """Return `size` bytes of getrandom(2), fit for keys, nonces, salts and tokens."""
        return os.urandom(size)

    def id(self) -> str:
        """Return a new id for a record or a request."""
        return format_id(self.token(ID_SIZE))

    def uniform(self, low: float, high: float) -> float:
        """Return a random number between `low` and `high`. Use it only for timing jitter."""
        # Imported late: commands only need ids, and start faster without it.
        import random  # noqa: PLC0415

        return random.SystemRandom().uniform(low, high)


@overload
def iso_time(unix_s: float) -> str: ...
@overload
def iso_time(unix_s: None) -> None: ...
@lru_cache(1_024)  # an object that never changed shows the same time several times
def iso_time(unix_s: float | None) -> str | None:
    """Return a time as ISO 8601 in UTC with milliseconds; None stays None."""
    if unix_s is None:
        return None
    return _in_utc()(unix_s).isoformat(timespec="milliseconds").replace("+00:00", "Z")


@cache
def _in_utc() -> "Callable[[float], datetime]":
    """Return the function that turns Unix seconds into a `datetime` in UTC."""
    # Imported late: most commands never need a date.
    from datetime import UTC, datetime  # noqa: PLC0415

    return partial(datetime.fromtimestamp, tz=UTC)
