"""Finds objects as Docker's clients name them: by id, by name, or by the beginning of an id.

A beginning is compared only with the objects that the caller may see, so it reveals no others.
"""

from collections.abc import Mapping, Sequence
from typing import Final, Protocol, TypeVar

from strongroom.cluster.control.pages import Page
from strongroom.cluster.control.policy import Principal, in_reach
from strongroom.cluster.features.docker_api.filters import Filters
from strongroom.cluster.protocol.api.configs import Config
from strongroom.cluster.protocol.api.secrets import Secret
from strongroom.cluster.protocol.api.services import Service
from strongroom.cluster.protocol.errors import Conflict, InvalidRequest
from strongroom.cluster.protocol.ids import is_id
from strongroom.cluster.store import tables
from strongroom.cluster.store.records.secrets import ConfigRecord, SecretRecord
from strongroom.cluster.store.records.services import ServiceRecord
from strongroom.cluster.store.view import Table

MIN_ID_PREFIX: Final = 5
"""With fewer characters, `docker secret rm db` would remove another secret once `db` is gone."""
_NO_NAME: Final = "/"
"""No name begins with it."""

Named = Table[SecretRecord] | Table[ConfigRecord] | Table[ServiceRecord]
E = TypeVar("E", Secret, Config, Service)


class Lister(Protocol[E]):
    """The operation that lists objects of one kind."""

    def __call__(self, principal: Principal, *, labels: Sequence[str], prefix: str) -> Page[E]:
        """Return those with these labels whose name begins with `prefix`."""
        ...


def only_match(text: str, names: Mapping[str, str]) -> str | None:
    """Return the id that `text` means, or None. `names`: those of all candidates, by id.

    Raises InvalidRequest if several ids begin with it.
    """
    if text in names:
        return text
    found = [one for one, name in names.items() if name == text][:1]
    if not found and len(text) >= MIN_ID_PREFIX:
        found = [one for one in names if one.startswith(text)]
    if len(found) > 1:
        raise InvalidRequest(f"{text} is ambiguous ({len(found)} matches found); use the name")
    return found[0] if found else None


def name_of(principal: Principal, table: Named, text: str) -> str:
    """Return the name that `text` means; else `text`, for the operation to refuse."""
    if is_id(text) and (stored := table.get(text)) is not None:
        return stored.record.name
    names = _names_by_id(principal, table, (text,)) if len(text) >= MIN_ID_PREFIX else {}
    if not names:
        return text
    first = next(iter(table.by_name(prefix=text)), None)
    if first is not None and tables.name_of(first.record) == text:
        return text
    return names[only_match(text, names) or ""]


def listed(principal: Principal, table: Named, list_page: Lister[E], wanted: Filters) -> list[E]:
    """Return the objects that pass the filters `id`, `name`, `names` and `label`, by name.

    Only the requested names are listed, because a whole list may be too long for a response.
    """
    prefixes = wanted.of("names") or wanted.of("name")
    if not prefixes and wanted.of("id"):
        prefixes = tuple(_names_by_id(principal, table, wanted.of("id")).values()) or (_NO_NAME,)
    found = {
        one["name"]: one
        for prefix in _shortest(prefixes or ("",))
        for one in list_page(principal, labels=wanted.of("label"), prefix=prefix).entries
        if wanted.begins("id", one["id"])
        and wanted.begins("name", one["name"])
        and wanted.matches("names", one["name"])
    }
    return list(found.values())


def _shortest(prefixes: Sequence[str]) -> list[str]:
    """Return the prefixes in order, without those that another one includes."""
    found: list[str] = []
    for prefix in sorted(prefixes):
        if not found or not prefix.startswith(found[-1]):
            found.append(prefix)
    return found


def _names_by_id(principal: Principal, table: Named, prefixes: tuple[str, ...]) -> dict[str, str]:
    """Return the names of the caller's objects whose ids have one of these beginnings."""
    ids = frozenset(one for one in table.rows if one.startswith(prefixes))
    records = [stored.record for stored in table.intact(ids)]
    return {
        one.id: one.name
        for one in records
        if in_reach(principal, one.spec.labels if isinstance(one, ServiceRecord) else one.labels)
    }


def stale_version() -> Conflict:
    """Return the error for an update of an older state, in the words that clients look for."""
    return Conflict("update out of sequence; read the object again")


def check_version(version: int, present: int) -> None:
    """Raise Conflict if the object changed since the client read it."""
    if version != present:
        raise stale_version()
