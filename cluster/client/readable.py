"""Formats times, durations, sizes and identities for the terminal and the web page."""

import re
from datetime import datetime
from typing import Final

from strongroom.cluster.protocol.plurals import counted

TIME: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?Z")
PERSON: Final = re.compile(r"spiffe://[^/ ]+/(?:operator|manager|node)/")
"""Matches the beginning of a SPIFFE id, up to the name of its operator, manager or node."""
MEMORY: Final = {"secure": "never swapped", "weak": "weakly protected", "insecure": "not protected"}
"""What holds for the memory of a node's files, by the `strength` that the node reports."""

_TIME_AS_WORD: Final = re.compile(rf"(?<![^ (]){TIME.pattern}(?=[,;:).]*( |$))")
_AGES_S: Final = (("years", 31_557_600), ("months", 2_629_800), ("days", 86_400), ("hours", 3_600))
_KIB: Final = 1024


def who(caller: object) -> str:
    """Shorten a SPIFFE id for display by removing its `spiffe://TRUST_DOMAIN/` prefix."""
    name = str(caller or "-")
    return name.removeprefix("spiffe://").partition("/")[2] if name.startswith("spiffe:") else name


def format_times_and_names(message: str) -> str:
    """Return `message` with its timestamps and SPIFFE ids in the forms that people read.

    Text in backticks is never changed, because users type it.
    """
    parts = re.split("(`[^`]*`)", message)
    for number in range(0, len(parts), 2):
        with_times = _TIME_AS_WORD.sub(lambda found: f"{exact_time(found[0])} UTC", parts[number])
        parts[number] = PERSON.sub(lambda found: who(found[0]), with_times)
    return "".join(parts)


def size(count: float) -> str:
    """Format a size in bytes for display, such as `12 bytes` or `1.5 KiB`."""
    if count < _KIB:
        return counted(round(count), "byte", separator="")
    for unit in ("KiB", "MiB", "GiB"):
        count /= _KIB
        if count < _KIB:
            return f"{count:.1f} {unit}"
    return f"{count / _KIB:.1f} TiB"


def exact_time(time: str, length: int = 19) -> str:
    """Format a UTC timestamp from the API as `YYYY-MM-DD HH:MM:SS`.

    A `length` of 16 omits the seconds, and a `length` of 10 leaves only the date.
    """
    return time[:length].replace("T", " ")


def relative_time(time: str, now_s: float) -> str:
    """Format an ISO timestamp relative to `now_s`, such as `2 min ago` or `in 30 days`."""
    try:
        ahead_s = datetime.fromisoformat(time).timestamp() - now_s
    except ValueError:  # a node's report that only looks like a time
        return time
    if -60 < ahead_s < 1:  # noqa: PLR2004  # a minute; the manager's clock may be slightly ahead
        return "just now"
    return f"in {rough_period(ahead_s)}" if ahead_s > 0 else f"{rough_period(-ahead_s)} ago"


def rough_period(seconds: float) -> str:
    """Format a duration as a rounded number with a single unit, such as `90 min` or `3 hours`."""
    for unit, unit_s in _AGES_S:
        if seconds >= 2 * unit_s:
            return f"{round(seconds / unit_s)} {unit}"
    return f"{round(seconds / 60)} min" if seconds >= 60 else f"{seconds:.0f} s"  # noqa: PLR2004  # a minute
