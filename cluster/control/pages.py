"""Pagination of lists, sorted by name.

Pages limit the size of a response. A list is never truncated silently: the client gets the whole
list, a page with a cursor for the next page, or an error. Filters are applied before pagination, so
a page reveals nothing about entries that the client may not see.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

import msgspec

from strongroom.cluster.protocol.api import declaration
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.tables import EVERYTHING, name_of
from strongroom.cluster.store.view import Stored, Table

MAX_LIMIT: Final = 1_000
WHOLE_ENTRIES: Final = 10_000
"""The maximum number of entries in a response without pagination."""
WHOLE_BYTES: Final = 7 * 1024 * 1024
"""The size limit of a response without pagination.

Clients read at most 8 MiB (`cluster.protocol.https_client.RESPONSE_LIMIT`).
"""
PAGE_BYTES: Final = 4 * 1024 * 1024
"""The size limit of a page. A page that reaches it has fewer entries than requested.

One secret with many versions and services can take 100 KB.
"""

_TOO_LONG: Final = (
    "the list is too long for one answer; filter it, or ask for pages of it with `limit` and "
    "`after`"
)

type Entry = Mapping[str, object] | msgspec.Raw
"""One item of a list response: a mapping, or its JSON if that is already encoded."""


@dataclass(frozen=True, slots=True)
class Paging:
    """The pagination parameters of a list request."""

    limit: int | None = None
    """The maximum number of entries on the page, or None to request the whole list."""
    after: str = ""
    """The pagination cursor: the name of the last entry on the previous page."""

    def check(self) -> None:
        """Raise InvalidRequest if the pagination parameters are invalid.

        `limit` must be in range. `after` must be a valid name, and can be used only with `limit`.
        """
        if self.limit is not None and not 1 <= self.limit <= MAX_LIMIT:
            raise InvalidRequest(f"`limit` takes 1 to {MAX_LIMIT:,}")
        if self.after and self.limit is None:
            raise InvalidRequest("`after` is for pages; say how long they are with `limit`")
        if self.after:
            check_name(self.after)


WHOLE: Final = Paging()


@dataclass(frozen=True, slots=True)
class Page[E: Entry]:
    """A whole list, or a page of it."""

    entries: list[E]
    paged: bool = False
    next: str | None = None
    """The cursor for the next page (the last entry's name), or None if no entries follow."""

    def continuation(self) -> declaration.Page:
        """Return `{"next": cursor}` to merge into a response, or {} for an unpaginated list."""
        return {"next": self.next} if self.paged else {}


def page_of[R: Record, E: Entry](
    table: Table[R],
    paging: Paging,
    prefix: str,
    seen: Callable[[R], bool],
    shown: Callable[[Stored[R]], E],
    scopes: Sequence[Mapping[str, str]] = EVERYTHING,
) -> Page[E]:
    """Return a page of the records whose name starts with `prefix`, sorted by name.

    - `seen` returns whether to list a record.
    - `shown` converts a record to a list entry.
    - `scopes` speeds up the search, by skipping records whose labels hide them from the operator
      (see `policy.scopes_of`).

    Raises InvalidRequest if `paging` is invalid, or if an unpaginated list would be too long.
    """
    paging.check()
    found = (
        stored for stored in table.by_name(paging.after, prefix, scopes) if seen(stored.record)
    )
    return page_through(found, paging, shown)


def page_through[R: Record, E: Entry](
    found: Iterator[Stored[R]], paging: Paging, shown: Callable[[Stored[R]], E]
) -> Page[E]:
    """Return a page with the first records of `found`, each converted by `shown`.

    `found` must be sorted by name, and must already start after the cursor `paging.after`.
    """
    if paging.limit is None:
        return Page(_whole(list(islice(found, WHOLE_ENTRIES + 1)), shown))
    entries: list[E] = []
    size = 0
    last: R | None = None
    for stored in found:
        if len(entries) < paging.limit:
            entry = shown(stored)
            size += _size(entry)
            if size <= PAGE_BYTES or not entries:
                entries.append(entry)
                last = stored.record
                continue
        return Page(entries, paged=True, next=name_of(last) if last is not None else None)
    return Page(entries, paged=True)


def _whole[R: Record, E: Entry](found: list[Stored[R]], shown: Callable[[Stored[R]], E]) -> list[E]:
    if len(found) > WHOLE_ENTRIES:
        raise InvalidRequest(_TOO_LONG)
    entries = [shown(stored) for stored in found]
    if sum(map(_size, entries)) > WHOLE_BYTES:
        raise InvalidRequest(_TOO_LONG)
    return entries


def _size(entry: Entry) -> int:
    return len(entry if isinstance(entry, msgspec.Raw) else msgspec.json.encode(entry))
