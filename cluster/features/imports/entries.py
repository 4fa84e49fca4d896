"""Types and functions that all file readers of `secret import` share."""

import json
import re
from collections.abc import Collection, Iterator, Mapping
from typing import Final, NamedTuple

from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes

EXPANDED_LIMIT: Final = 16 * 1024 * 1024
"""The maximum size in bytes to which variables and YAML aliases may expand an input file."""
STORE_WHOLE_FILE: Final = "store the file as one value with `strongroom secret create NAME FILE`"

_JSON_SPACE: Final = re.compile(r"[ \t\r\n]*")


class Expansion(NamedTuple):
    """A place in an imported value where `${NAME}` was replaced by that variable's value.

    `key` is the variable's name. `start` and `end` are byte offsets in the resulting value.
    """

    key: str
    start: int
    end: int


class Entry(NamedTuple):
    """One value to import, with its name in the input (`key`) and a location like "line 3"."""

    where: str
    key: str
    value: SecretBytes
    namespace: str = ""
    """The Kubernetes namespace, shown in messages to distinguish entries with the same name."""
    labels: Mapping[str, str] | None = None
    """The labels of a secret from `backup export`, or None for any other entry.

    For an exported secret, `key` is used unchanged as the secret's name.
    """
    confined_to: tuple[str, ...] = ()
    """For a secret from `backup export`, the constraints on which nodes may receive it."""
    field: str = ""
    """The name of the file in which a service gets this value, or "" to use `key`.

    For example, `password` in the Kubernetes Secret `db` has the key `db-password`, but the file
    name `password`.
    """
    expansions: tuple[Expansion, ...] = ()
    """The places in the value where a reference such as `${NAME}` was replaced, left to right.

    References can be nested. If `${URL}` itself contains `${PASSWORD}`, URL is listed first.
    """
    ambiguity: str = ""
    """The part of this value that `.env` parsers disagree on, such as "a backslash", if any."""
    has_doubtful_comment: bool = False
    """Whether a comment in this line of a `.env` file looks like the rest of the value."""
    may_be_other_format: bool = False
    """Whether this line, read as `.env`, looks like a format that would give another value."""
    is_literal: bool = False
    """Whether the author has marked the text as the value itself, as single quotes do."""
    is_placeholder: bool = False
    """Whether this value was written for another tool to replace."""
    is_setting: bool = False
    """Whether the value is from a `.env`, flat YAML or flat JSON file, as people write them."""
    is_file: bool = False
    """Whether the value is the whole content of a file in a directory."""
    as_read: SecretBytes | None = None
    """The bytes of that file, if `value` lacks their final line break or byte-order mark."""
    generator: str = ""
    """How the value was generated, if an export says so."""
    length: int = 0
    """The length that was given to that generator, or 0."""

    @property
    def is_exported(self) -> bool:
        """Whether the entry comes from `backup export`. A template's part may have labels too."""
        return self.labels is not None and not self.field

    @property
    def target(self) -> str:
        """The name of the file from which the application reads this value.

        `Section:Key` becomes `Section__Key`, which is how .NET spells it in files and variables.
        """
        return self.field or self.key.replace(":", "__")


class JsonObject(tuple[tuple[str, object], ...]):
    """The fields of a JSON object in order. Unlike a dict, it retains repeated names."""

    __slots__ = ()


def is_chosen(key: str, keys: Collection[str]) -> bool:
    """Return whether `key` is selected for import. An empty `keys` selects everything."""
    return not keys or key in keys


def read_json_documents(text: str) -> Iterator[tuple[object, slice]]:
    """Parse concatenated JSON documents, and yield each with its slice of `text`.

    Numbers are returned as strings, so that 1.10 does not become 1.1. Raises InvalidRequest.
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
    """Match `pattern` at offset `at`, and return the end offset, or `at` if nothing matches."""
    found = pattern.match(text, at)
    return at if found is None else found.end()
