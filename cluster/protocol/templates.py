"""The language of templates: configs into which a node inserts its service's secrets and configs.

    {{ secret "NAME" }}           the value, unchanged
    {{ secret "NAME" | json }}    written so that JSON reads exactly the value
    {{ config "NAME" }}           a config's content, with the same formats
    {{ "{{" }}                    two literal braces

Filters come before the format, and apply from left to right:

    {{ secret "NAME" | field "KEY" | base64-decode | json }}
    {{ secret "NAME" | postgresql-user "ACCOUNT" | url }}

There is nothing else: no expressions, conditions or variables, and no template inside a template.
An operator's text is interpreted in the agent, which runs as root. Managers refuse invalid text
when it is stored, agents check again. Takes linear time. `agent.mounts.rendering` inserts the
values.
"""

import re
from collections.abc import Iterable
from enum import StrEnum
from typing import Final, NamedTuple

from strongroom.cluster.protocol.errors import InvalidRequest


class Escape(StrEnum):
    """The format that a value is written for."""

    NONE = ""
    SHELL = "shell"
    JSON = "json"
    YAML = "yaml"
    URL = "url"
    INI = "ini"
    PGPASS = "pgpass"
    SYSTEMD = "systemd"
    DOTENV = "dotenv"
    PROPERTIES = "properties"
    XML = "xml"
    TOML = "toml"


class FilterName(StrEnum):
    """What is done to a value before it is written for a format."""

    FIELD = "field"
    BASE64 = "base64"
    BASE64_DECODE = "base64-decode"
    POSTGRESQL_USER = "postgresql-user"
    POSTGRESQL_PASSWORD = "postgresql-password"  # noqa: S105  # a keyword


class Filter(NamedTuple):
    """One filter of an insert."""

    name: FilterName
    argument: str
    """For `field`, the key; for `postgresql-user`, the `account` in the hook's description."""


class Insert(NamedTuple):
    """A place where a secret or a config is inserted."""

    name: str
    """The file name of one of the service's secrets or configs, or else the object's own name."""
    escape: Escape
    config: bool = False
    """Whether it names a config; a secret may have the same name."""
    filters: tuple[Filter, ...] = ()


Part = bytes | Insert

MAX_TEMPLATE_BYTES: Final = 65_536
"""The maximum size of a template; parsing blocks other work in managers and agents."""
_FORMATS: Final = [escape.value for escape in Escape if escape]
CAPABILITIES: Final = frozenset(
    f"template:{word}"
    for word in (
        *(Escape.SYSTEMD, Escape.DOTENV, Escape.PROPERTIES, Escape.XML, Escape.TOML),
        *FilterName,
    )
)
"""The formats and filters that some released agents cannot render.

Agents announce which of them they support. They need store format 3.
"""
_OPEN: Final = b"{{"
_ACTION: Final = re.compile(
    rb"""\{\{[ \t]*+ (?:
        "\{\{"
        | (?P<kind>secret|config)[ \t]++"(?P<name>[a-zA-Z0-9_][a-zA-Z0-9._-]{0,127})"
          (?P<filters> (?:[ \t]*+\|[ \t]*+ (?:
              field[ \t]++"[^"\\\x00-\x1f\x7f]{1,128}"
              | base64(?:-decode)?
              | postgresql-(?:user[ \t]++"[\w.%%:/@-]{1,63}" | password)
                (?![ \t|]*+postgresql)  # a part of a login is no login
          ))* )
          (?:[ \t]*+\|[ \t]*+(?P<escape>%s))?
    ) [ \t]*+\}\}"""
    % "|".join(_FORMATS).encode(),
    re.VERBOSE,
)
_FILTER: Final = re.compile(r'([\w-]++)(?:[ \t]++"([^"]++)")?')
"""Splits the filters that `_ACTION` has accepted."""
_LANGUAGE: Final = (
    'a template takes {{ secret "NAME" }} or, written for a format, {{ secret "NAME" | json }} '
    f'({", ".join(_FORMATS)}), the same with config, and {{{{ "{{{{" }}}} for two literal braces; '
    '`| field "KEY"`, `| base64`, `| base64-decode`, `| postgresql-user "ACCOUNT"` or '
    "`| postgresql-password` can come before the format"
)

# Where a format's escapes do not hold the value: in strings, where its quotes end the string and
# the value is read as code, in comments and here-documents. NUL stands for an insert. An insert is
# refused if it is inside a match, unless the match is the group `fits`.
_STRING: Final = rb"""\\. | (?<![^\s,:=(\[{]) (?: '[^']*+' | "(?:\\.|[^"\\])*+" )"""
_OUTSIDE_QUOTES: Final = "writes the value with quotes; put it outside of other quotes and comments"


class _Places(NamedTuple):
    pattern: bytes
    advice: str
    """The text that follows the format's name in the error message."""


_PLACES: Final = {
    Escape.SHELL: _Places(
        rb"""\\. | (?<!\S)\#[^\n]*+ | '[^']*+'? | "(?:\\.|[^"\\])*+"?
             | `(?:\\.|[^`\\])*+`? | <<.*+""",
        _OUTSIDE_QUOTES,
    ),
    Escape.JSON: _Places(_STRING, _OUTSIDE_QUOTES),
    # Text beside a YAML value would be read as a part of it, with the quotes.
    Escape.YAML: _Places(
        _STRING
        + rb"""| (?P<fits> (?:[:?-][ \t]++ | [,\[{][ \t]*+) \x00
                           (?= [ \t]*+(?:[\r\n,\]}]|\Z) | [ \t]++\# ) ) | \x00""",
        _OUTSIDE_QUOTES + ", alone after `key: `",
    ),
    # These two match one whole comment or assignment at a time.
    Escape.SYSTEMD: _Places(
        rb"""(?P<fits> [ \t]*+ [A-Za-z_]\w*+ [ \t]*+ = [ \t]*+ \x00 [ \t\r]*+ (?:\n|\Z) )
             | [ \t]*+ [\#;] (?:\\.|[^\n])*+ \n?
             | [^=\n]*+ (?: = (?:[ \t]*+ (?:'[^']*+'? | "(?:\\.|[^"\\])*+"?))*+
                            (?:\\.|[^\n])*+ )? \n?""",
        _OUTSIDE_QUOTES + ", alone after `NAME=`, without `export`",
    ),
    Escape.DOTENV: _Places(
        rb"""(?P<fits> [ \t]*+ (?:export[ \t]++)? [\w.-]++ [ \t]*+ = [ \t]*+ \x00
                       (?:[ \t]++\#[^\n\x00]*+)? [ \t\r]*+ (?:\n|\Z) )
             | [ \t]*+ \#[^\n]*+ \n?
             | [^=:\n]*+ (?: [=:] [ \t]*+ (?:'(?:\\.|[^'\\])*+'? | "(?:\\.|[^"\\])*+"?)?
                             [^\n]*+ )? \n?""",
        _OUTSIDE_QUOTES + ", alone after `NAME=`",
    ),
    Escape.PROPERTIES: _Places(
        rb"""\\u[0-9a-fA-F]{0,3}\x00 | \\.""",
        "cannot follow a single backslash; write two for a literal one",
    ),
    Escape.XML: _Places(
        rb"""<!--.*?(?:-->|\Z) | <!\[CDATA\[.*?(?:\]\]>|\Z) | <\?.*?(?:\?>|\Z) | &\#?\w*+\x00
             | (?P<fits> < (?:[^<>"'\x00] | "[^"<]*+" | '[^'<]*+')*+ > ) | <[^<>]*+""",
        "writes text; put it between tags or in an attribute's quotes, not in CDATA or comments",
    ),
    Escape.TOML: _Places(
        rb"""\#[^\n]*+ | "{3} (?:\\.|[^\\])*? (?:"{3,5}|\\?\Z) | '{3} .*? (?:'{3,5}|\Z)
             | "(?:\\.|[^"\\\n])*+"? | '[^'\n]*+'?
             | (?P<fits> (?<![^\s=,\[]) \x00 (?![^\s,\]}\#]) ) | \x00""",
        _OUTSIDE_QUOTES + ", alone after `key = ` or in an array",
    ),
}


def parse(text: bytes) -> tuple[Part, ...]:
    """Return the parts of a template in order: literal text and inserts.

    Raises InvalidRequest, which names the line, for every `{{` outside the language, and for an
    insert in a place where its format's quotes do not hold the value.
    """
    if len(text) > MAX_TEMPLATE_BYTES:
        raise InvalidRequest(f"a template takes at most {MAX_TEMPLATE_BYTES} bytes")
    parts: list[Part] = []
    at = 0
    while (start := text.find(_OPEN, at)) >= 0:
        found = _ACTION.match(text, start)
        if found is None:
            raise _error_at(text, start, _LANGUAGE)
        parts.append(text[at:start])
        at = found.end()
        if found["name"] is None:
            parts.append(_OPEN)
        else:
            parts.append(_read_insert(found))
    parts.append(text[at:])
    for escape in _PLACES:
        _check_places(parts, escape)
    return tuple(parts)


def names_in(parts: Iterable[Part], *, config: bool = False) -> tuple[str, ...]:
    """Return the names of secrets, or of configs, in a template, each once, in order."""
    inserts = (part for part in parts if isinstance(part, Insert))
    return tuple(dict.fromkeys(insert.name for insert in inserts if insert.config is config))


def required_capabilities(parts: Iterable[Part]) -> frozenset[str]:
    """Return those of `CAPABILITIES` that a template uses."""
    inserts = [part for part in parts if isinstance(part, Insert)]
    formats = [insert.escape for insert in inserts]
    filters = [step.name for insert in inserts for step in insert.filters]
    return CAPABILITIES & {f"template:{word}" for word in (*formats, *filters)}


def _read_insert(action: re.Match[bytes]) -> Insert:
    steps = _FILTER.findall(action["filters"].decode(errors="replace"))
    filters = tuple(Filter(FilterName(name), argument) for name, argument in steps)
    escape = Escape((action["escape"] or b"").decode())
    return Insert(action["name"].decode(), escape, action["kind"] == b"config", filters)


def _check_places(parts: Iterable[Part], escape: Escape) -> None:
    marked = b"".join(
        part.replace(b"\0", b" ") if isinstance(part, bytes) else _mark(part, escape)
        for part in parts
    )
    if b"\0" not in marked:
        return
    places = _PLACES[escape]
    for found in re.finditer(places.pattern, marked, re.VERBOSE | re.DOTALL):
        if b"\0" in found[0] and found.lastgroup != "fits":
            at = marked.index(b"\0", found.start())
            raise _error_at(marked, at, f"`{escape}` {places.advice}")


def _mark(insert: Insert, escape: Escape) -> bytes:
    return b"\0" if insert.escape is escape else b"x"


def _error_at(text: bytes, at: int, why: str) -> InvalidRequest:
    line = text.count(b"\n", 0, at) + 1
    return InvalidRequest(f"line {line}: {why}")
