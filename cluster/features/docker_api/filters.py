"""Reads the `filters` of Docker's lists. Pure.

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
"""The values of the filters that take no free text."""


class Filters:
    """What a request wants, in either of the two forms that clients send."""

    def __init__(self, text: str, known: Collection[str]) -> None:
        """Raise InvalidRequest for text that is no filter, and for a filter that is not `known`."""
        try:
            sent = msgspec.json.decode(text or "{}", type=dict[str, dict[str, bool] | list[str]])
        except UNDECODABLE:
            raise InvalidRequest("the filters are not valid") from None
        unknown = sent.keys() - set(known)
        if unknown:
            raise InvalidRequest(f"invalid filter {min(unknown)[:40]!r}")
        for key in sent.keys() & _CHOICES.keys():
            if not set(sent[key]) <= set(_CHOICES[key]):
                raise InvalidRequest(f"the filter {key} takes {' or '.join(_CHOICES[key])}")
        self._wanted = {key: tuple(values) for key, values in sent.items()}

    def of(self, key: str) -> tuple[str, ...]:
        """Return the values of one filter."""
        return self._wanted.get(key, ())

    def begins(self, key: str, *values: object) -> bool:
        """Return whether there is no such filter, or one of `values` begins with one of its."""
        wanted = self.of(key)
        return not wanted or any(str(value).startswith(wanted) for value in values)

    def matches(self, key: str, *values: object) -> bool:
        """Return whether there is no such filter, or one of `values` is one of its."""
        wanted = self.of(key)
        return not wanted or any(str(value) in wanted for value in values)

    def select(self, key: str, names: Mapping[str, str]) -> set[str]:
        """Return the ids that a filter selects: by name, or else by the beginning of the id.

        `names`: those of all candidates, by id. Without such a filter, all are selected.
        """
        wanted = self.of(key)
        prefixes = tuple(set(wanted) - set(names.values()) - {""})
        return {
            one
            for one, name in names.items()
            if not wanted or name in wanted or one.startswith(prefixes)
        }
