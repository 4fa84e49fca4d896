"""Parses the `filters` query parameter of Docker's list requests. Pure.

A filter or a value that is not understood is refused: if it were ignored, a command such as
`docker secret rm $(docker secret ls -q --filter ...)` would remove too much.
"""

from collections.abc import Collection, Mapping
from typing import Final

import msgspec

from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.undecodable import UNDECODABLE

_CHOICES: Final = {
    "role": ("manager", "worker"),
    "membership": ("accepted", "pending"),
    "mode": ("replicated", "global", "replicated-job", "global-job"),
    "desired-state": ("running", "shutdown", "accepted", "ready"),
    "runtime": ("container", "plugin"),
    "scope": ("swarm", "local"),
    "_up-to-date": ("true",),
}
"""The allowed values of each Docker filter that has a fixed set of values."""


class Filters:
    """The `filters` parameter of a Docker API request.

    Clients send it either as `{"key": ["value"]}` or as `{"key": {"value": true}}`.
    """

    def __init__(self, text: str, known: Collection[str]) -> None:
        """Parse `text`, the JSON value of the `filters` parameter.

        `known` lists the filter names that the route supports. Raises InvalidRequest for any other
        name, and for malformed filters.
        """
        try:
            sent = msgspec.json.decode(text or "{}", type=dict[str, dict[str, bool] | list[str]])
        except UNDECODABLE:
            raise InvalidRequest("the filters are not valid") from None
        unknown = sent.keys() - set(known)
        if unknown:
            raise InvalidRequest(f"invalid filter {min(unknown)[:40]!r}")
        if empty := [key for key, values in sent.items() if "" in values]:
            raise InvalidRequest(f"the filter {empty[0]} is empty; is a variable not set?")
        for key in sent.keys() & _CHOICES.keys():
            if not set(sent[key]) <= set(_CHOICES[key]):
                raise InvalidRequest(f"the filter {key} takes {' or '.join(_CHOICES[key])}")
        self._wanted = {key: tuple(values) for key, values in sent.items()}

    def of(self, key: str) -> tuple[str, ...]:
        """Return the values of one filter."""
        return self._wanted.get(key, ())

    def begins(self, key: str, *values: object) -> bool:
        """Return whether any of `values` begins with a value of the filter `key`.

        For example, `db-password` passes the filter `name=db`. Returns True if the client did not
        send this filter.
        """
        wanted = self.of(key)
        return not wanted or any(str(value).startswith(wanted) for value in values)

    def matches(self, key: str, *values: object) -> bool:
        """Return whether any of `values` equals a value of the filter `key`.

        Returns True if the client did not send this filter.
        """
        wanted = self.of(key)
        return not wanted or any(str(value) in wanted for value in values)

    def select(self, key: str, names: Mapping[str, str]) -> set[str]:
        """Return the ids of the objects that match the filter `key`.

        `names` maps each object's id to its name. A filter value is first tried as a name, and then
        as the start of an id. If the client did not send this filter, all ids are returned.
        """
        wanted = self.of(key)
        prefixes = tuple(set(wanted) - set(names.values()))
        return {
            object_id
            for object_id, name in names.items()
            if not wanted or name in wanted or object_id.startswith(prefixes)
        }
