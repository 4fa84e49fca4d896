"""Types and functions that all file readers of `secret import` share."""

import json
import re
from collections.abc import Collection, Iterator, Mapping
from typing import Final, NamedTuple

from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes

EXPANDED_LIMIT: Final = 16 * 1024 * 1024
"""The most bytes that variables and aliases may expand one file to."""
STORE_WHOLE_FILE: Final = "store the file as one value with `strongroom secret create NAME FILE`"

_JSON_SPACE: Final = re.compile(r"[ \t\r\n]*")


class Expansion(NamedTuple):
    """The byte range of a value that came from expanding the variable `key`."""

    key: str
    start: int
    end: int


class Entry(NamedTuple):
    """A value with its name in the file, and where it is: "line 3"."""

    where: str
    key: str
    value: SecretBytes
    namespace: str = ""
    """The Kubernetes namespace, which messages use to distinguish entries with equal keys."""
    labels: Mapping[str, str] | None = None
    """The labels of a secret from `backup export`, or None for any other entry.

    The key of such an entry is used unchanged as the secret's name.
    """
    confined_to: tuple[str, ...] = ()
    """The constraints of a secret from `backup export`."""
    field: str = ""
    """The file name in a service, if it differs from `key`.

    It is a Kubernetes key without the Secret's name, or the name of a template's part.
    """
    expansions: tuple[Expansion, ...] = ()
    """The variables expanded in the value, from left to right, outer before nested."""
    ambiguity: str = ""
    """Names the syntax in the value that other common parsers read differently, if any."""

    @property
    def target(self) -> str:
        """The entry's file name in a service, which is the name that the application uses."""
        return self.field or self.key


class JsonObject(tuple[tuple[str, object], ...]):
    """The fields of a JSON object in order. Unlike a dict, it retains repeated names."""

    __slots__ = ()


def is_chosen(key: str, keys: Collection[str]) -> bool:
    """Return whether the operator imports this key; without `keys` they import all."""
    return not keys or key in keys


def read_json_documents(text: str) -> Iterator[tuple[object, slice]]:
    """Yield each JSON document of a sequence, with its place. Raises InvalidRequest.

    Numbers are returned as they are written: 1.10 is not 1.1.
    """
    decoder = json.JSONDecoder(
        object_pairs_hook=JsonObject, parse_int=str, parse_float=str, parse_constant=str
    )
    end = 0
    while (start := match_end(_JSON_SPACE, text, end)) < len(text):
        try:
            document, end = decoder.raw_decode(text, start)
        except json.JSONDecodeError as error:
            raise InvalidRequest(f"line {error.lineno} is not valid JSON") from None
        except RecursionError:
            raise InvalidRequest("the file is not valid JSON") from None
        yield document, slice(start, end)


def match_end(pattern: re.Pattern[str], text: str, at: int) -> int:
    """Return where the match at `at` ends; `at` if there is none."""
    found = pattern.match(text, at)
    return at if found is None else found.end()
