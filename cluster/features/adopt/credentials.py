"""Finds the credentials in a resolved project."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from urllib.parse import quote, unquote

from strongroom.cluster.client.credentials import VALUE_LIMIT
from strongroom.cluster.features.adopt.moves import WORD_FIELDS, Corrections, Insert, Text
from strongroom.cluster.features.adopt.project import (
    Project,
    Tree,
    environment_of,
    find_guarded,
    mapping,
    referenced_names,
    sequence,
    services_of,
    walk_texts,
    without_guards,
    words_of,
)
from strongroom.cluster.features.imports.patterns import (
    Embedded,
    Needle,
    find_embedded,
    is_credential_name,
    is_credential_value,
)
from strongroom.cluster.protocol.errors import InvalidRequest

_PROBE: Final = "strongroom-probe"
_DISTINCT_LENGTH: Final = 6
"""A shorter value appears by chance in other text."""
_OWN_WORDS: Final = "/run/secrets strongroom password export"
_NAMING: Final = re.compile(r"(?i)(user|username|name|db|database|host|hostname|type|engine)$")
_WHOLE_REFERENCE: Final = re.compile(r"\$(\w+)|\$\{(\w+)(?::?[-?][^}]*)?\}")


@dataclass(frozen=True, slots=True, repr=False)
class Resolved:
    """The project without the override and its guards."""

    configuration: Tree
    written: Tree
    """The same before compose inserts variables."""
    inputs: Mapping[str, str]
    """The variables that it inserts, from `.env` or the shell."""
    refilled: frozenset[tuple[str, str]]
    """Service and name of the variables that an override cannot remove with `null`."""
    names: str
    """The names of services, images, users and the like, in one text."""
    guarded: frozenset[str]
    """The services that have a guard."""

    def needle(self, value: str) -> Needle:
        """Return the search for a value."""
        return Needle(value, len(value) < _DISTINCT_LENGTH or value in self.names)


def resolve_project(project: Project) -> Resolved:
    """Ask compose for everything that the plan depends on."""
    whole = project.resolve(ignore_guards=True)
    configuration = without_guards(whole)
    written = project.resolve(interpolate=False, ignore_guards=True)
    services = services_of(configuration)
    wanted = referenced_names(written)
    wanted += [text for path, text in walk_texts(written.get("secrets")) if "environment" in path]
    nulled: dict[str, Tree] = {
        name: {"environment": dict.fromkeys(environment_of(service))}
        for name, service in services.items()
    }
    nulled[_PROBE] = {"image": _PROBE, "environment": dict.fromkeys(wanted)}
    probe = project.resolve(json.dumps({"services": nulled}), ignore_guards=True)
    probed = {
        name: {key: value for key, value in environment_of(service).items() if value is not None}
        for name, service in services_of(probe).items()
    }
    inputs = probed.pop(_PROBE)
    refilled = frozenset((service, name) for service, found in probed.items() for name in found)
    names = [_OWN_WORDS, str(configuration.get("name"))]
    for path, text in walk_texts(configuration):
        is_name = path[-1] in {"image", "source", "target"} or _NAMING.search(path[-1])
        names += [*path, text] if is_name else path
    return Resolved(configuration, written, inputs, refilled, "\n".join(names), find_guarded(whole))


@dataclass(slots=True, repr=False)
class Credential:
    """One occurrence of a value in a service."""

    service: str
    key: str
    """The variable, the entry of `secrets:`, or one of `WORD_FIELDS`."""
    stem: str
    """What its secret is named after."""
    value: str
    url: bool = False
    is_repetition: bool = False
    """Whether it was found by the value of another credential."""
    secret: str = ""


Pieces = list[str | Credential]


@dataclass(slots=True, repr=False)
class Findings:
    """The credentials of one service."""

    variables: dict[str, Pieces] = field(default_factory=dict)
    sources: dict[str, str] = field(default_factory=dict)
    words: dict[str, list[Pieces]] = field(default_factory=dict)
    files: list[tuple[Tree, Credential]] = field(default_factory=list)
    unmovable: dict[str, str] = field(default_factory=dict)
    """The reason for each entry of `secrets:` that has no value to store."""

    def credentials(self) -> list[Credential]:
        """Return all occurrences."""
        texts = [*self.variables.values(), *(one for words in self.words.values() for one in words)]
        found = [piece for text in texts for piece in text if isinstance(piece, Credential)]
        return found + [credential for _, credential in self.files]


def text_of(pieces: Pieces) -> Text:
    """Return the pieces with the names of secrets in place of values."""
    return tuple(one if isinstance(one, str) else Insert(one.secret, one.url) for one in pieces)


def selects(selectors: Sequence[str], service: str, *names: str) -> bool:
    """Return whether a correction names one of `names` in this service."""
    return any(name in selectors or f"{service}.{name}" in selectors for name in names)


def find_credentials(resolved: Resolved, corrections: Corrections) -> dict[str, Findings]:
    """Return the credentials of each service; `naming` gives them their secrets."""
    services = services_of(resolved.configuration)
    known = {
        value: name
        for name, value in resolved.inputs.items()
        if is_credential_name(name) and is_credential_value(value)
    }
    first = [_Search(resolved, corrections, name, {}).run() for name in services]
    # The second pass also finds where the values of the first are repeated.
    repeated = {one.value: one.stem for found in first for one in found.credentials()} | known
    return {name: _Search(resolved, corrections, name, repeated).run() for name in services}


def read_compose_secret(resolved: Resolved, key: str) -> str:
    """Return the value of an entry of `secrets:`. Raises InvalidRequest with the reason."""
    entry = mapping(resolved.configuration, "secrets", key)
    if "environment" in entry:
        content = resolved.inputs.get(str(entry["environment"]), "").encode()
    elif "file" not in entry:
        raise InvalidRequest("it is external")
    elif not (path := Path(str(entry["file"]))).is_file():
        raise InvalidRequest("its file does not exist")
    else:
        try:
            with path.open("rb") as file:
                content = file.read(VALUE_LIMIT + 1)
        except OSError:
            raise InvalidRequest("you may not read its file") from None
    if not 0 < len(content) <= VALUE_LIMIT:
        raise InvalidRequest(f"it is empty, or has more than {VALUE_LIMIT:,} bytes")
    return content.decode(errors="surrogateescape")


class _Search:
    """Searches one service. `known`: the stem of each value whose repetitions count."""

    def __init__(
        self, resolved: Resolved, corrections: Corrections, name: str, known: Mapping[str, str]
    ) -> None:
        self._resolved, self._corrections, self._name = resolved, corrections, name
        self._known = known
        self._service = mapping(resolved.configuration, "services", name)
        self._written = mapping(resolved.written, "services", name)
        self._found = Findings()

    def run(self) -> Findings:
        written = environment_of(self._written)
        for name, value in environment_of(self._service).items():
            if value:
                self._search_variable(name, value, written.get(name))
        for key in WORD_FIELDS:
            if (words := words_of(self._service, key)) and not self._is_excluded(key):
                pairs = zip(["", *words], words, strict=False)
                self._found.words[key] = [self._split(key, word, before) for before, word in pairs]
        for entry in map(mapping, sequence(self._service.get("secrets"))):
            if not self._is_excluded(key := str(entry.get("source"))):
                try:
                    value = read_compose_secret(self._resolved, key)
                    self._found.files.append((entry, Credential(self._name, key, key, value)))
                except InvalidRequest as error:
                    self._found.unmovable[key] = error.message
        return self._found

    def _is_excluded(self, *names: str) -> bool:
        return selects(self._corrections.exclude, self._name, *names)

    def _search_variable(self, name: str, value: str, written: str | None) -> None:
        reference = _WHOLE_REFERENCE.fullmatch(written or "")
        source = name if written is None else (reference[1] or reference[2]) if reference else ""
        if self._is_excluded(name, source):
            return
        is_named = is_credential_name(name) or is_credential_name(source)
        is_included = selects(self._corrections.include, self._name, name, source)
        if is_included or (is_named and is_credential_value(value)):
            self._found.variables[name] = [Credential(self._name, name, source or name, value)]
            self._found.sources[name] = source
        elif (pieces := self._split(name, value, "")) != [value]:
            self._found.variables[name] = pieces

    def _split(self, key: str, text: str, before: str) -> Pieces:
        pieces: Pieces = []
        at = 0
        for start, end, credential in sorted(
            self._find_spans(key, text, before), key=lambda span: (span[0], -span[1])
        ):
            if start >= at:
                pieces += [text[at:start], credential]
                at = end
        return [piece for piece in (*pieces, text[at:]) if piece != ""]

    def _find_spans(
        self, key: str, text: str, before: str
    ) -> Iterator[tuple[int, int, Credential]]:
        written = (
            self._written.get(key) if key in WORD_FIELDS else environment_of(self._written).get(key)
        )
        inserted = {self._resolved.inputs.get(name): name for name in referenced_names(written)}
        embedded = list(find_embedded(text))
        is_flag = before.startswith("--") and "=" not in before and is_credential_name(before)
        if is_flag and is_credential_value(text) and not text.startswith("-"):
            embedded.append(Embedded(0, len(text), before, in_url=False))
        for start, end, label, in_url in embedded:
            value = text[start:end]
            if re.search(r"\$[({A-Za-z_]|`", value) and key in WORD_FIELDS:
                continue  # a shell's variable or command; a known value is found below
            stem = inserted.get(value) or f"{self._name if key in WORD_FIELDS else key}-{label}"
            is_input = value in inserted
            # Only an encoding that gives the same bytes again is undone.
            url = in_url and quote(value if is_input else unquote(value), safe="") == value
            value = unquote(value) if url else value
            is_repetition = key == "healthcheck" and value in self._known
            stem = self._known[value] if is_repetition else stem
            yield start, end, Credential(self._name, key, stem, value, url, is_repetition)
        for value, stem in self._known.items():
            for start, end in self._resolved.needle(value).find(text, before):
                if text[start:end] in {value, quote(value, safe="", errors="surrogateescape")}:
                    url = text[start:end] != value
                    yield start, end, Credential(self._name, key, stem, value, url, True)
