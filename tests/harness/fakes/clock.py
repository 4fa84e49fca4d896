"""`ManualClock`: time that moves only when a test says so."""

from datetime import UTC, datetime, timedelta

from strongroom.cluster.host.system import Clock

START = datetime(2026, 1, 1, tzinfo=UTC)


class ManualClock(Clock):
    """A fake clock whose wall, monotonic and boot times only move when a test moves them."""

    def __init__(self, start: datetime = START) -> None:
        self._now = start
        self._monotonic_s = 1_000.0
        self._boottime_s = 5_000.0

    @classmethod
    def from_real_time(cls) -> ManualClock:
        """Return a manual clock that starts at the real clock's current readings."""
        real = Clock()
        made = cls(real.now())
        made._monotonic_s, made._boottime_s = real.monotonic_s(), real.boottime_s()
        return made

    def now(self) -> datetime:
        """Return the calendar time in UTC."""
        return self._now

    def now_s(self) -> float:
        """Return the calendar time in Unix seconds."""
        return self._now.timestamp()

    def monotonic_s(self) -> float:
        """Return the monotonic time, which stops while the machine is suspended."""
        return self._monotonic_s

    def boottime_s(self) -> float:
        """Return the time since boot, including time spent suspended."""
        return self._boottime_s

    def advance(self, by: float | timedelta, *, asleep: bool = False) -> None:
        """Advance by seconds or a timedelta. With `asleep`, the monotonic time does not move."""
        step = by if isinstance(by, timedelta) else timedelta(seconds=by)
        if step < timedelta(0):
            raise ValueError("time does not go back; use jump() to set the calendar")
        self._now += step
        self._boottime_s += step.total_seconds()
        if not asleep:
            self._monotonic_s += step.total_seconds()

    def jump(self, to: datetime) -> None:
        """Set only the wall clock, forwards or backwards, as an administrator or NTP does."""
        self._now = to
