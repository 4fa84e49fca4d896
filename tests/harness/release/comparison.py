"""What an earlier release answered and another lacks: answers may grow, and lose nothing."""

import re
from collections.abc import Iterator
from typing import Final

_OWN: Final = re.compile(
    r"\d{4}-\d\d-\d\dT[0-9:.]+Z"  # a time
    r"|\b[0-9a-f]{64}\b|\b[a-z2-7]{26}\b"  # a digest, an id
    r"|(?<=\"id\": \")[a-z2-7]{8}(?=\")|(?<= key )[a-z2-7]{8}(?=\")"  # the id of a key
    r"|(?<=-)[0-9a-f]{32,40}\b"  # the serial number in the id of an authority
    r"|(?<=\")\d{10}(?=\.)"  # the counter of an incarnation
    r"|127\.0\.0\.1:\d+"
    r"|(?<=\")\d+\.\d+\.\d+(?=\")"  # the version of a program
)
_DRAWN_ID: Final = re.compile(r'(?<="[ug]id": )(?!2310\d|65534)\d{5}\b')
"""A uid or gid that the manager chose: the stories give none but these."""
_PAGE: Final = re.compile(r"docs/[\w/-]+\.md(?:#[\w-]+)?")
"""A page of the manual: it may move, if `test_moved_pages.py` finds its new home."""

WORDS: Final = frozenset({"reason", "error", "detail", "health_detail", "why"})
"""Fields for people: their wording may change."""

COUNTS: Final = frozenset({
    "revision", "index", "position", "step", "chain", "link", "links", "last_link", "records",
    "elapsed_s", "size_bytes", "dropped_at", "held", "health", "health_since", "contains",
    "audit_exports",
})  # fmt: skip
"""Fields that depend on when something happened to be done."""

ANY_LENGTH: Final = frozenset({"chains"})
"""Lists with an entry for each part of some work: there may be fewer, with the same fields."""


def without_own(text: str) -> str:
    """Return an answer without what every cluster has of its own: ids, times, ports."""
    return _DRAWN_ID.sub("0", _OWN.sub("...", text))


def lost(
    before: object, now: object, free: frozenset[str] = frozenset(), at: str = ""
) -> Iterator[str]:
    """Yield where `now` lacks what `before` had, or has another value in its place. Fields in
    `free` have to be there, with whatever value."""
    if isinstance(before, dict):
        for key, value in before.items():
            if not isinstance(now, dict) or key not in now:
                yield f"{at}.{key} is gone"
            elif key in ANY_LENGTH:
                yield from lost(value[: len(now[key]) or 1], now[key], free, f"{at}.{key}")
            elif key not in free:
                yield from lost(value, now[key], free, f"{at}.{key}")
    elif isinstance(before, list) and isinstance(now, list) and len(before) <= len(now):
        for number, value in enumerate(before):
            yield from lost(value, now[number], free, f"{at}[{number}]")
    elif _without_pages(before) != _without_pages(now):
        yield f"{at} is {now!r} and was {before!r}"


def _without_pages(value: object) -> object:
    return _PAGE.sub("PAGE", value) if isinstance(value, str) else value
