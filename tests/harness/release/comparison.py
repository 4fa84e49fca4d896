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
_ASSIGNED_ID: Final = re.compile(r'(?<="[ug]id": )(?!2310[0-3])\d{5}\b')
"""Matches a uid or gid that the manager chose; the story only sets 23100 to 23103."""
_PAGE: Final = re.compile(r"docs/[\w/-]+\.md(?:#[\w-]+)?")
"""Matches a reference to the manual., whose pages may move."""
_HEADINGS: Final = re.compile(r"[A-Z][A-Z0-9 ]*  [A-Z0-9 ]+")
_KEY: Final = re.compile(r"([a-z]\w*(?: \w+){0,3})(?::$|: |  )")
"""Matches the key of `key: value`, or of a value that is aligned with spaces."""
_SEVERITIES: Final = frozenset({"unhealthy", "weak", "advice"})
"""The words that begin a finding of `status`. They look like keys, but begin sentences."""

PROSE_FIELDS: Final = frozenset({"reason", "error", "detail", "health_detail", "why"})
"""The fields with human-readable text, whose wording may change between releases."""

TIMING_FIELDS: Final = frozenset({
    "revision", "index", "position", "step", "chain", "link", "links", "last_link", "records",
    "elapsed_s", "size_bytes", "dropped_at", "held", "health", "health_since", "contains",
    "audit_exports",
})  # fmt: skip
"""The fields whose values depend on timing, and so differ between runs."""

REMOVED_FIELDS: Final = frozenset({"hook_not_called"})
"""The fields that were removed on purpose. The changelog has an upgrade step for each."""

CHANGED_DEFAULTS: Final = (
    ("keep", 1, 10),
    ("closed", False, True),
    ("state", "evicted", "removed"),
)
"""Fields with their old and their new default. The upgrade steps announce each change."""

REMOVED_ADMIN: Final = "/operator/leaver"
"""The admin whom the story removes. An upgrade ends their token, as the upgrade steps announce."""

ANY_LENGTH: Final = frozenset({"chains"})
"""The list fields that may have fewer entries in the newer response."""


def mask_cluster_specifics(text: str) -> str:
    """Mask the values in a response that differ between clusters, such as ids, times and ports."""
    return _ASSIGNED_ID.sub("0", _CLUSTER_SPECIFIC.sub("...", text))


def find_regressions(
    before: object, now: object, free: frozenset[str] = frozenset(), at: str = ""
) -> Iterator[str]:
    """Yield a message for each field of `before` that is missing or different in `now`.

    Fields in `free` must be present, but may have any value. Each is a name, or a path without list
    indexes, such as `.rollout ls.step`.
    """
    if isinstance(before, dict):
        for key, value in _without_ended_tokens(before).items():
            if not isinstance(now, dict) or key not in now:
                yield from [] if key in REMOVED_FIELDS else [f"{at}.{key} is gone"]
            elif key in ANY_LENGTH:
                yield from find_regressions(
                    value[: len(now[key]) or 1], now[key], free, f"{at}.{key}"
                )
            elif key == "waiting" and isinstance(value, str):  # a sentence; elsewhere it is a list
                yield from find_regressions(bool(value), bool(now[key]), free, f"{at}.{key}")
            elif not _is_free(key, at, free) and (key, value, now[key]) not in CHANGED_DEFAULTS:
                yield from find_regressions(value, now[key], free, f"{at}.{key}")
    elif isinstance(before, list) and isinstance(now, list) and len(before) <= len(now):
        for number, value in enumerate(before):
            yield from find_regressions(value, now[number], free, f"{at}[{number}]")
    elif _mask_page_references(before) != _mask_page_references(now):
        yield f"{at} is {now!r} and was {before!r}"


def _without_ended_tokens(output: dict) -> dict:
    if "token ls" not in output:
        return output
    kept = [row for row in output["token ls"] if not row["created_by"].endswith(REMOVED_ADMIN)]
    return {**output, "token ls": kept}


def _is_free(key: str, at: str, free: frozenset[str]) -> bool:
    return key in free or re.sub(r"\[\d+\]", "", f"{at}.{key}") in free


def find_layout_regressions(before: str, now: str) -> Iterator[str]:
    """Yield a message for each table or group of keys in piped output that breaks a script.

    Scripts take columns and lines by their position, so new columns and keys must come last.
    """
    present = _parse_layout(now)
    for place, names in _parse_layout(before).items():
        if present.get(place, [])[: len(names)] != names:
            yield f"{place} has {present.get(place)} and had {names}"


def _parse_layout(text: str) -> dict[str, list[str]]:
    """Return the columns of each table and the keys of each group, by their place in `text`."""
    layout: dict[str, list[str]] = {}
    parents: list[str] = []
    table_depth = None
    for line in text.splitlines():
        content = line.lstrip()
        depth = (len(line) - len(content)) // 2
        if content and table_depth is not None and depth >= table_depth:
            continue  # a row
        table_depth = None
        place = "/".join(["", *parents[:depth]])
        if _HEADINGS.fullmatch(content):
            tables = sum(known.startswith(f"{place}/table ") for known in layout)
            layout[f"{place}/table {tables + 1}"] = re.split(r"  +", content)
            table_depth = depth
        elif (key := _KEY.match(content)) and key[1] not in _SEVERITIES:
            layout.setdefault(f"{place}/keys", []).append(key[1])
            parents[depth:] = [key[1]]
    return layout


def _mask_page_references(value: object) -> object:
    return _PAGE.sub("PAGE", value) if isinstance(value, str) else value
