"""Looks up objects by id, name or id prefix, as Docker clients expect.

An id prefix is matched only against objects that the operator may see, so that a lookup cannot
reveal hidden objects.
"""

from collections.abc import Mapping, Sequence
from typing import Final, Protocol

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
"""The minimum length of an id prefix that identifies an object.

Without this limit, `docker secret rm db` could remove an unrelated secret whose id starts with
`db`, if no secret has that name.
"""
_NO_NAME: Final = "/"
"""A prefix with which no object's name can start. Listing by this prefix gives no results."""

Named = Table[SecretRecord] | Table[ConfigRecord] | Table[ServiceRecord]


class Lister[E: (Secret, Config, Service)](Protocol):
    """A function that lists secrets, configs or services."""

    def __call__(self, principal: Principal, *, labels: Sequence[str], prefix: str) -> Page[E]:
        """Return the objects that have these labels and whose name begins with `prefix`."""
        ...


def only_match(text: str, names: Mapping[str, str]) -> str | None:
    """Return the id of the one object that `text` identifies, or None if nothing matches.

    `text` is an id, a name or the start of an id. `names` maps each candidate's id to its name.
    Raises InvalidRequest if several ids start with `text`.
    """
    if text in names:
        return text
    found = [object_id for object_id, name in names.items() if name == text][:1]
    if not found and len(text) >= MIN_ID_PREFIX:
        found = [object_id for object_id in names if object_id.startswith(text)]
    if len(found) > 1:
        raise InvalidRequest(f"{text} is ambiguous ({len(found)} matches found); use the name")
    return found[0] if found else None


def name_of(principal: Principal, table: Named, text: str) -> str:
    """Return the name of the secret, config or service in `table` that `text` identifies.

    `text` is an id, a name or the start of an id. If nothing matches, `text` is returned unchanged.
    The operation that uses the name then reports its usual "not found" error.
    """
    if is_id(text) and (stored := table.get(text)) is not None:
        return stored.record.name
    names = _names_by_id(principal, table, (text,)) if len(text) >= MIN_ID_PREFIX else {}
    if not names:
        return text
    first = next(iter(table.by_name(prefix=text)), None)
    if first is not None and tables.name_of(first.record) == text:
        return text
    return names[only_match(text, names) or ""]


def listed[E: (Secret, Config, Service)](
    principal: Principal, table: Named, list_page: Lister[E], wanted: Filters
) -> list[E]:
    """Return the secrets, configs or services that pass the Docker filters in `wanted`.

    The result is sorted by name. The supported filters are `id`, `name`, `names` and `label`.

    `list_page` fetches the objects. It is asked only for the requested names, because a full list
    may be too long for one response. Requested ids are first converted to names with `table`.
    """
    prefixes = wanted.of("names") or wanted.of("name")
    if not prefixes and wanted.of("id"):
        prefixes = tuple(_names_by_id(principal, table, wanted.of("id")).values()) or (_NO_NAME,)
    found = {
        item["name"]: item
        for prefix in _drop_redundant_prefixes(prefixes or ("",))
        for item in list_page(principal, labels=wanted.of("label"), prefix=prefix).entries
        if wanted.begins("id", item["id"])
        and wanted.begins("name", item["name"])
        and wanted.matches("names", item["name"])
    }
    return list(found.values())


def _drop_redundant_prefixes(prefixes: Sequence[str]) -> list[str]:
    """Return `prefixes` sorted and without redundant entries.

    For example, `db` makes `db-password` redundant.
    """
    found: list[str] = []
    for prefix in sorted(prefixes):
        if not found or not prefix.startswith(found[-1]):
            found.append(prefix)
    return found


def _names_by_id(principal: Principal, table: Named, prefixes: tuple[str, ...]) -> dict[str, str]:
    """Map ids to names, for the objects whose id starts with one of `prefixes`.

    Objects that `principal` is not allowed to see are omitted.
    """
    ids = frozenset(object_id for object_id in table.rows if object_id.startswith(prefixes))
    records = [stored.record for stored in table.intact(ids)]
    return {
        record.id: record.name
        for record in records
        if in_reach(
            principal, record.spec.labels if isinstance(record, ServiceRecord) else record.labels
        )
    }


def stale_version() -> Conflict:
    """Return the error for an outdated update, worded as Docker's clients expect."""
    return Conflict("update out of sequence; read the object again")


def check_version(version: int, present: int) -> None:
    """Raise Conflict if an object has changed since the Docker client read it.

    `version` is the version number that the client sent with its update, and `present` is the
    object's current version number.
    """
    if version != present:
        raise stale_version()
