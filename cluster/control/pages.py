"""Pagination of lists, sorted by name.

Pages limit the size of a response. A list is never cut silently: a response is the whole list, a
page that says where the next one begins, or an error. Filters apply first, so a page counts and
names only what its reader may see.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final, Generic, TypeAlias, TypeVar

import msgspec

from strongroom.cluster.protocol.api import declaration
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.tables import EVERYTHING, name_of
from strongroom.cluster.store.view import Stored, Table

MAX_LIMIT: Final = 1_000
WHOLE_ENTRIES: Final = 10_000
"""The most entries in a response without pagination."""
WHOLE_BYTES: Final = 7 * 1024 * 1024
"""The size limit of a response without pagination.

Clients read at most 8 MiB (`cluster.protocol.https_client.RESPONSE_LIMIT`).
"""
PAGE_BYTES: Final = 4 * 1024 * 1024
"""The size limit of a page, which may end it before it has the requested number of entries.

One secret with many versions and services can take 100 KB.
"""

_TOO_LONG: Final = (
    "the list is too long for one answer; ask for pages of it with `limit` and `after`"
)

R = TypeVar("R", bound=Record)
Entry: TypeAlias = "Mapping[str, object] | msgspec.Raw"
"""One item of a list response: a mapping, or its JSON if that is already encoded."""
E = TypeVar("E", bound=Entry)


@dataclass(frozen=True, slots=True)
class Paging:
    """The requested part of a list."""

    limit: int | None = None
    """The most entries of a page; None: the whole list."""
    after: str = ""
    """The last name of the page before."""

    def check(self) -> None:
        """Raise InvalidRequest if `limit` is out of range, or `after` is invalid or lacks it."""
        if self.limit is not None and not 1 <= self.limit <= MAX_LIMIT:
            raise InvalidRequest(f"`limit` takes 1 to {MAX_LIMIT:,}")
        if self.after and self.limit is None:
            raise InvalidRequest("`after` is for pages; say how long they are with `limit`")
        if self.after:
            check_name(self.after)


WHOLE: Final = Paging()


@dataclass(frozen=True, slots=True)
class Page(Generic[E]):
    """A whole list, or a page of it."""

    entries: list[E]
    paged: bool = False
    next: str | None = None
    """The last name on this page, if more follow."""

    def continuation(self) -> declaration.Page:
        """Return the field `next` of a response; only a page has it."""
        return {"next": self.next} if self.paged else {}


def page_of(
    table: Table[R],
    paging: Paging,
    prefix: str,
    seen: Callable[[R], bool],
    shown: Callable[[Stored[R]], E],
    scopes: Sequence[Mapping[str, str]] = EVERYTHING,
) -> Page[E]:
    """Return a page of the records for which `seen` is true, sorted by name.

    `shown` turns a record into an entry. `scopes` are sets of labels; a record that matches none of
    these sets is skipped without being read. Raises InvalidRequest for an invalid page and for a
    whole list that is too long.
    """
    paging.check()
    found = (
        stored for stored in table.by_name(paging.after, prefix, scopes) if seen(stored.record)
    )
    return page_through(found, paging, shown)


def page_through(
    found: Iterator[Stored[R]], paging: Paging, shown: Callable[[Stored[R]], E]
) -> Page[E]:
    """Return a page of `found`, which is sorted by name and begins after `paging.after`."""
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


def _whole(found: list[Stored[R]], shown: Callable[[Stored[R]], E]) -> list[E]:
    if len(found) > WHOLE_ENTRIES:
        raise InvalidRequest(_TOO_LONG)
    entries = [shown(stored) for stored in found]
    if sum(map(_size, entries)) > WHOLE_BYTES:
        raise InvalidRequest(_TOO_LONG)
    return entries


def _size(entry: Entry) -> int:
    return len(entry if isinstance(entry, msgspec.Raw) else msgspec.json.encode(entry))
