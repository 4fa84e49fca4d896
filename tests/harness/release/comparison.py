"""Compares two releases' responses. The newer may add fields, but must not drop any."""

import re
from collections.abc import Iterator
from typing import Final

_CLUSTER_SPECIFIC: Final = re.compile(
    r"\d{4}-\d\d-\d\dT[0-9:.]+Z"  # a time
    r"|\b[0-9a-f]{64}\b|\b[a-z2-7]{26}\b"  # a digest, an id
    r"|(?<=\"id\": \")[a-z2-7]{8}(?=\")|(?<= key )[a-z2-7]{8}(?=\")"  # the id of a key
    r"|(?<=-)[0-9a-f]{32,40}\b"  # the serial number in the id of an authority
    r"|(?<=\")\d{10}(?=\.)"  # the counter of an incarnation
    r"|127\.0\.0\.1:\d+"
    r"|(?<=\")\d+\.\d+\.\d+(?=\")"  # the version of a program
)
_ASSIGNED_ID: Final = re.compile(r'(?<="[ug]id": )(?!2310\d|65534)\d{5}\b')
"""Matches a uid or gid that the manager chose; the test scripts only set 2310x and 65534."""
_PAGE: Final = re.compile(r"docs/[\w/-]+\.md(?:#[\w-]+)?")
"""Matches a reference to the manual. Pages may move, which `test_moved_pages.py` checks."""

PROSE_FIELDS: Final = frozenset({"reason", "error", "detail", "health_detail", "why"})
"""The fields with human-readable text, whose wording may change between releases."""

TIMING_FIELDS: Final = frozenset({
    "revision", "index", "position", "step", "chain", "link", "links", "last_link", "records",
    "elapsed_s", "size_bytes", "dropped_at", "held", "health", "health_since", "contains",
    "audit_exports",
})  # fmt: skip
"""The fields whose values depend on timing, and so differ between runs."""

ANY_LENGTH: Final = frozenset({"chains"})
"""The list fields that may have fewer entries in the newer response."""


def mask_cluster_specifics(text: str) -> str:
    """Mask the values in a response that differ between clusters, such as ids, times and ports."""
    return _ASSIGNED_ID.sub("0", _CLUSTER_SPECIFIC.sub("...", text))


def find_regressions(
    before: object, now: object, free: frozenset[str] = frozenset(), at: str = ""
) -> Iterator[str]:
    """Yield a message for each field of `before` that is missing or different in `now`.

    Fields in `free` must be present, but may have any value.
    """
    if isinstance(before, dict):
        for key, value in before.items():
            if not isinstance(now, dict) or key not in now:
                yield f"{at}.{key} is gone"
            elif key in ANY_LENGTH:
                yield from find_regressions(
                    value[: len(now[key]) or 1], now[key], free, f"{at}.{key}"
                )
            elif key not in free:
                yield from find_regressions(value, now[key], free, f"{at}.{key}")
    elif isinstance(before, list) and isinstance(now, list) and len(before) <= len(now):
        for number, value in enumerate(before):
            yield from find_regressions(value, now[number], free, f"{at}[{number}]")
    elif _mask_page_references(before) != _mask_page_references(now):
        yield f"{at} is {now!r} and was {before!r}"


def _mask_page_references(value: object) -> object:
    return _PAGE.sub("PAGE", value) if isinstance(value, str) else value
