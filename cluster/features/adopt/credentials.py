"""Finds the credentials in a compose project, and every place where they are repeated.

A password is seldom in only one place. The same password may be the database's `POSTGRES_PASSWORD`,
a part of the application's `DATABASE_URL`, and an argument of a healthcheck. A copy that is missed
stays on disk, and stops working at the first rotation. So the search has two passes:

1. The first pass finds credentials by their appearance: names such as `DB_PASSWORD`, passwords in
   URLs, and the entries of `secrets:`.
2. The second pass also finds copies of those values, and copies of the credentials in `.env`.

Equal text is not always the same credential, though. `postgres` may be a password, and also the
name of a user and an image. `changeme` may be the default of two unrelated variables. Such a value
is treated as a repeated credential only in a position where a password is expected, or if both
occurrences come from the same variable.

A text with credentials in it is returned as `Pieces`:

    postgres://app:hunter2@db   ->   ["postgres://app:", Credential(value="hunter2"), "@db"]

The project's files are not parsed here: `resolve_project` asks compose what they mean. Begin with
`find_credentials`.
"""

import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final
from urllib.parse import quote, unquote

from strongroom.cluster.client.credentials import VALUE_LIMIT
from strongroom.cluster.features.adopt.moves import WORD_FIELDS, Corrections, Insert, Text
from strongroom.cluster.features.adopt.project import (
    Project,
    Tree,
    env_files_of,
    environment_of,
    find_guarded,
    mapping,
    read_text,
    referenced_names,
    sequence,
    services_of,
    walk_texts,
    without_guards,
    words_of,
)
from strongroom.cluster.features.imports import patterns
from strongroom.cluster.protocol.errors import InvalidRequest

_PROBE: Final = "strongroom-probe"
_DISTINCT_LENGTH: Final = 6
"""The minimum length at which a value is unlikely to occur in other text by chance."""
_OWN_WORDS: Final = "/run/secrets strongroom password export"
"""The words that `compose adopt` itself writes into files.

Suppose that a user's password is `password`. When that word is found in a generated file, it should
not be mistaken for a copy of the credential.
"""
_NAMING: Final = re.compile(r"(?i)(user|username|name|db|database|host|hostname|type|engine)$")
"""Matches configuration keys such as `DB_USER` or `host`, whose values are not credentials."""
_STAND_IN: Final = re.compile(
    r"(?i)<.*>|x+|\*+|(?:please|my|super|top|an?)?[_ -]?(?:(?:change|replace|your|insert)[a-z_ -]*"
    r"|invalid|example|secret|password|default|dummy|placeholder|todo|unset|not[_ -]?set|unused"
    r"|undefined|disabled|empty|sample|test(?:ing)?)[123!]*"
)
"""Matches common placeholders for a password, such as `changeme`, `<password>` and `xxx`."""
_DEFAULT: Final = re.compile(r"\$\{(\w+):?-([^${}]+)\}")
"""Matches a variable with a default: `${NAME:-default}`."""
_ASSIGNMENT: Final = re.compile(
    r"""(?<![\w.-])(?P<name>[\w.-]++)["']?[ \t]*[:=][ \t]*(?:"([^"\\\n\0]+)"|'([^'\n\0]+)'(?!'))
      | ^[ \t-]*+(?P<line>[\w.-]++)[ \t]*(?::[ \t]|=)[ \t]*+
        (?![|>&*!{\[])([^\n\0"'\#;]*[^\s\0"'\#;])(?=[ \t\r]*$|[ \t]+\#)""",
    re.MULTILINE | re.VERBOSE,
)
"""Matches `name: value` or `name=value` in YAML, JSON or INI text.

The value is either quoted, or extends to the end of its line.
"""
_WHOLE_REFERENCE: Final = re.compile(r"\$(\w+)|\$\{(\w+)(?::?[-?][^}]*)?\}")
"""Matches a single variable reference, such as `$NAME` or `${NAME:-default}`."""


@dataclass(frozen=True, slots=True, repr=False)
class Resolved:
    """A compose project's configuration, as docker compose resolves it.

    The additions made by `compose adopt` (the override file and the guard mounts) are left out.
    """

    configuration: Tree
    """The compose project's services, volumes and secrets, after variable substitution."""
    written: Tree
    """The configuration as written, before compose substitutes variables."""
    inputs: Mapping[str, str]
    """The variables that compose substitutes, from `.env` or the shell."""
    refilled: frozenset[tuple[str, str]]
    """The environment variables that the override file cannot unset with `NAME: null`.

    If `.env` or the shell defines NAME, compose fills in that value for the null. Each item is
    (service name, variable name).
    """
    names: str
    """All ordinary names in the project, such as service and image names, one per line.

    A password such as `postgres` may equal one of these names. The name must not be mistaken for a
    copy of the password.
    """
    guarded: frozenset[str]
    """The services with a guard, which prevents a start without the override file."""
    shared_defaults: frozenset[str]
    """The values that are the default of more than one variable.

    An example is `changeme` in `${DB_PASS:-changeme}` and `${API_KEY:-changeme}`.
    """

    def needle(self, value: str) -> patterns.Needle:
        """Return a search pattern (a *needle*) that finds copies of the credential in `value`.

        Some values can occur by chance: short values, and names that the project uses, such as
        `postgres`. These match only where a password is expected, for example after `--password`.
        """
        return patterns.Needle(value, len(value) < _DISTINCT_LENGTH or value in self.names)

    def is_stand_in(self, value: str) -> bool:
        """Return whether a value is a placeholder such as `changeme`."""
        is_default = value in self.shared_defaults and not patterns.looks_secret("", value)
        return is_default or bool(_STAND_IN.fullmatch(value))

    def narrow_needle(self, value: str) -> patterns.Needle:
        """Return a search pattern for the credential `value`, stricter than that of `needle`.

        Unrelated settings often share a dummy value such as `changeme`. This pattern matches a
        dummy value only where a password is expected, for example after `--password`.
        """
        return patterns.Needle(value, self.needle(value).is_word or self.is_stand_in(value))

    def is_assembled(self, service: str, name: str) -> bool:
        """Return whether a service's variable `name` is built from parts, as in `${A}:${B}`."""
        written = environment_of(mapping(self.written, "services", service)).get(name) or ""
        return bool(referenced_names(written)) and not _WHOLE_REFERENCE.fullmatch(written)

    def inserted_names(self, service: str, key: str) -> list[str]:
        """Return the names of the variables that compose substitutes in a setting of `service`.

        `key` is the name of an environment variable, or "entrypoint", "command" or "healthcheck".
        """
        written = mapping(self.written, "services", service)
        return referenced_names(
            (written if key in WORD_FIELDS else environment_of(written)).get(key)
        )


def resolve_project(project: Project) -> Resolved:
    """Run docker compose to get a project's configuration and the values of its variables.

    Raises InvalidRequest if an env file is not UTF-8. Compose would replace the bytes that do not
    fit, and so report a wrong password.
    """
    for env_file in project.env_files:
        read_text(env_file)
    whole = project.resolve(ignore_guards=True)
    configuration = without_guards(whole)
    written = project.resolve(interpolate=False, ignore_guards=True)
    for service in services_of(written).values():
        for env_file in env_files_of(service, project.directory):
            read_text(env_file)
    services = services_of(configuration)
    wanted = referenced_names(written)
    wanted += [text for path, text in walk_texts(written.get("secrets")) if "environment" in path]
    # Compose fills a variable that is `null` from `.env` or the shell. So one more run, in which
    # all are `null`, shows which it would refill. A made-up service lists every variable that the
    # files refer to, and so receives their values.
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
    refilled = frozenset(
        (service, name) for service, environment in probed.items() for name in environment
    )
    names = [_OWN_WORDS, str(configuration.get("name"))]
    for path, text in walk_texts(configuration):
        is_name = path[-1] in {"image", "source", "target"} or _NAMING.search(path[-1])
        names += [*path, text] if is_name else path
    defaults = {pair for _, text in walk_texts(written) for pair in _DEFAULT.findall(text)}
    counts = Counter(default for _, default in defaults)
    shared = frozenset(default for default, count in counts.items() if count > 1)
    all_names = "\n".join(dict.fromkeys(names))
    return Resolved(
        configuration, written, inputs, refilled, all_names, find_guarded(whole), shared
    )


@dataclass(slots=True, repr=False)
class Credential:
    """One occurrence of a credential, such as a password, in a compose service's configuration."""

    service: str
    key: str
    """The name of the setting that contains the credential.

    This is an environment variable, an entry of `secrets:`, "entrypoint", "command" or
    "healthcheck".
    """
    stem: str
    """The basis for the name of the secret that will store this credential.

    This is usually the name of a variable, such as `DB_PASSWORD`.
    """
    value: str
    url: bool = False
    """Whether this occurrence of the credential is percent-encoded, as in a URL."""
    is_repetition: bool = False
    """Whether this occurrence was found because it equals another credential."""
    is_beside: bool = False
    """Whether this credential was found only because its variable contains another credential.

    The rest of such a variable is searched for assignments like `api_key: VALUE`.
    """
    recorded: str | None = None
    """The name of the secret in which an earlier run of `compose adopt` stored this credential.

    Two special values mean that there is no such secret:

    - None: no earlier run has handled the variable or command that contains the credential.
    - "": an earlier run handled that variable or command, but overlooked this credential.
    """
    secret: str = ""
    """The name of the secret in which this credential is stored; set by the module `naming`."""


Pieces = list[str | Credential]


@dataclass(slots=True, repr=False)
class Findings:
    """The credentials found in the configuration of one compose service."""

    variables: dict[str, Pieces] = field(default_factory=dict)
    """The variables that are or contain a credential, by name."""
    sources: dict[str, str] = field(default_factory=dict)
    """Maps each variable that holds a credential to the variable that supplies the value.

    For example, `PASSWORD: ${DB_PASS}` maps `PASSWORD` to `DB_PASS`. The source is "" if the value
    is not simply copied from one variable.
    """
    words: dict[str, list[Pieces]] = field(default_factory=dict)
    """The arguments of the service's entrypoint, command and healthcheck, by field name.

    Each argument is split into plain text and credentials.
    """
    files: list[tuple[Tree, Credential]] = field(default_factory=list)
    """The entries in the compose service's `secrets:` list, each with its credential."""
    unmovable: dict[str, str] = field(default_factory=dict)
    """The entries of `secrets:` that cannot be moved, each with the reason."""
    added: list[Credential] = field(default_factory=list)
    """The credentials that an earlier run overlooked in variables or commands that it moved."""

    def credentials(self) -> list[Credential]:
        """Return every occurrence of a credential in the service."""
        texts = [
            *self.variables.values(),
            *(word for words in self.words.values() for word in words),
        ]
        inline = [piece for text in texts for piece in text if isinstance(piece, Credential)]
        return inline + [credential for _, credential in self.files] + self.added


def text_of(pieces: Sequence[str | Insert | Credential]) -> Text:
    """Return `pieces` with each credential replaced by a placeholder for its secret."""
    return tuple(
        Insert(piece.secret, piece.url) if isinstance(piece, Credential) else piece
        for piece in pieces
    )


def split_assignments(service: str, key: str, pieces: Pieces) -> Pieces:
    """Search a variable's text for more credentials, in assignments like `api_key: VALUE`.

    `pieces` is the text, split at the credentials found so far. The result is also split at the new
    credentials. This matters if a variable contains a whole configuration file: a missed credential
    would be copied into the override file in clear.
    """
    text, spans = "", []
    for piece in pieces:
        if isinstance(piece, Credential):
            spans.append((len(text), len(text) + 1, piece))
        # NUL stands for a credential that is known; no value of `_ASSIGNMENT` can contain it.
        text += piece if isinstance(piece, str) else "\0"
    for match in _ASSIGNMENT.finditer(text):
        name, group = match["name"] or match["line"], match.lastindex or 0
        value = match[group]
        is_reference = re.search(r"\$[{(]|\{\{|%\(", value)
        if (
            patterns.is_credential_name(name)
            and patterns.is_credential_value(value)
            and not is_reference
        ):
            credential = Credential(service, key, f"{key}-{name}", value, is_beside=True)
            spans.append((*match.span(group), credential))
    return _cut(text, spans)


def _cut(text: str, spans: Iterable[tuple[int, int, Credential]]) -> Pieces:
    """Split `text` into plain strings and credentials, at the (start, end, credential) `spans`.

    If spans overlap, the span that starts first is used. For equal starts, the longer span is used.
    """
    pieces: Pieces = []
    at = 0
    for start, end, credential in sorted(spans, key=lambda span: (span[0], -span[1])):
        if start >= at:
            pieces += [text[at:start], credential]
            at = end
    return [piece for piece in (*pieces, text[at:]) if piece != ""]


def selects(selectors: Sequence[str], service: str, *names: str) -> bool:
    """Return whether a flag such as `--exclude` applies to one of the settings in `names`.

    `selectors` has the flag's values. `NAME` selects a setting in every service. `SERVICE.NAME`
    selects it only if SERVICE equals `service`.
    """
    return any(name in selectors or f"{service}.{name}" in selectors for name in names)


def find_credentials(resolved: Resolved, corrections: Corrections) -> dict[str, Findings]:
    """Return the credentials found in each compose service, by service name.

    The names of their secrets are filled in later, by the module `naming`.
    """
    services = services_of(resolved.configuration)
    first = [
        _Search(resolved, corrections, name, {}, patterns.Needles(())).run() for name in services
    ]
    # The second pass also finds where the values of the first are repeated.
    known = defaultdict(list)
    for findings in first:
        for credential in findings.credentials():
            if not credential.is_beside:  # the second pass may find that it is a repetition
                known[credential.value].append(credential.stem)
    for name, value in resolved.inputs.items():
        if patterns.is_credential_name(name) and patterns.is_credential_value(value):
            known[value].append(name)
    needles = patterns.Needles(map(resolved.needle, known))
    return {name: _Search(resolved, corrections, name, known, needles).run() for name in services}


def read_compose_secret(resolved: Resolved, key: str) -> str:
    """Return the value of the entry `key` in the compose file's `secrets:` section.

    Raises InvalidRequest if the value cannot be read, is empty or is too large.
    """
    entry = mapping(resolved.configuration, "secrets", key)
    if "environment" in entry:
        content = resolved.inputs.get(str(entry["environment"]), "").encode()
    elif "file" not in entry:
        raise InvalidRequest(
            "it is external, so its value cannot be read; store it yourself, and replace the entry "
            "by a volume with `{driver: strongroom, driver_opts: {service: NAME}}` "
            "(docs/how-to/compose.md#give-your-project-a-secret)"
        )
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
    """One pass of the search for credentials in one compose service.

    In the first pass, `known` is empty. The second pass also looks for copies of the values that
    the first pass found. `known` then maps each value to its names, such as `DB_PASSWORD`.
    `needles` has the search patterns for those values.
    """

    def __init__(
        self,
        resolved: Resolved,
        corrections: Corrections,
        name: str,
        known: Mapping[str, Sequence[str]],
        needles: patterns.Needles,
    ) -> None:
        self._resolved, self._corrections, self._name = resolved, corrections, name
        self._known, self._needles = known, needles
        self._service = mapping(resolved.configuration, "services", name)
        self._written = mapping(resolved.written, "services", name)
        self._findings = Findings()

    def run(self) -> Findings:
        written = environment_of(self._written)
        for name, value in environment_of(self._service).items():
            if value:
                self._search_variable(name, value, written.get(name))
        for key in WORD_FIELDS:
            if (words := words_of(self._service, key)) and not self._is_excluded(key):
                pairs = zip(["", *words], words, strict=False)
                self._findings.words[key] = [
                    self._split(key, word, before) for before, word in pairs
                ]
        for entry in map(mapping, sequence(self._service.get("secrets"))):
            if not self._is_excluded(key := str(entry.get("source"))):
                try:
                    value = read_compose_secret(self._resolved, key)
                    self._findings.files.append((entry, Credential(self._name, key, key, value)))
                except InvalidRequest as error:
                    self._findings.unmovable[key] = error.message
        return self._findings

    def _is_excluded(self, *names: str) -> bool:
        return selects(self._corrections.exclude, self._name, *names)

    def _search_variable(self, name: str, value: str, written: str | None) -> None:
        """Record the credentials that the environment variable `name` contains.

        `value` is the variable's final value. `written` is its text in the compose file, such as
        `${DB_PASS}`, or None if the file has no text for it.
        """
        reference = _WHOLE_REFERENCE.fullmatch(written or "")
        source = name if written is None else (reference[1] or reference[2]) if reference else ""
        if self._is_excluded(name, source):
            return
        is_named = patterns.is_credential_name(name) or patterns.is_credential_name(source)
        is_included = selects(self._corrections.include, self._name, name, source)
        if is_included or (is_named and patterns.is_credential_value(value)):
            self._findings.variables[name] = [Credential(self._name, name, source or name, value)]
            self._findings.sources[name] = source
        elif (pieces := self._split(name, value, "")) != [value]:
            self._findings.variables[name] = split_assignments(self._name, name, pieces)

    def _split(self, key: str, text: str, before: str) -> Pieces:
        return _cut(text, self._find_spans(key, text, before))

    def _find_spans(
        self, key: str, text: str, before: str
    ) -> Iterator[tuple[int, int, Credential]]:
        """Yield (start, end, credential) for each credential in `text`. Spans may overlap.

        `key` names the variable or field that contains `text`. If `text` is an argument of a
        command, `before` is the preceding argument, such as `--password`.
        """
        names = self._resolved.inserted_names(self._name, key)
        inserted = {self._resolved.inputs.get(name): name for name in names}
        embedded = list(patterns.find_embedded(text))
        is_flag = (
            before.startswith("--") and "=" not in before and patterns.is_credential_name(before)
        )
        if is_flag and patterns.is_credential_value(text) and not text.startswith("-"):
            embedded.append(patterns.Embedded(0, len(text), before, in_url=False))
        for start, end, label, in_url in embedded:
            value = text[start:end]
            if re.search(r"\$[({A-Za-z_]|`", value) and key in WORD_FIELDS:
                continue  # a shell's variable or command; a known value is found below
            stem = inserted.get(value) or f"{self._name if key in WORD_FIELDS else key}-{label}"
            is_input = value in inserted
            # The secret gets the decoded value only if encoding that gives the same text again.
            url = in_url and quote(value if is_input else unquote(value), safe="") == value
            value = unquote(value) if url else value
            is_repetition = key == "healthcheck" and value in self._known
            stem = self._known[value][-1] if is_repetition else stem
            yield start, end, Credential(self._name, key, stem, value, url, is_repetition)
        for needle in self._needles.select(text):
            yield from self._find_repetitions(key, text, before, needle)

    def _find_repetitions(
        self, key: str, text: str, before: str, needle: patterns.Needle
    ) -> Iterator[tuple[int, int, Credential]]:
        """Yield (start, end, credential) for each copy of an already known credential in `text`.

        `needle` is the search pattern for that credential. Percent-encoded copies are found too.
        `key` and `before` are the same as for `_find_spans`.
        """
        value, stems = needle.value, self._known[needle.value]
        credential = Credential(self._name, key, stems[-1], value, is_repetition=True)
        if not needle.is_word and needle.is_in(text) and self._resolved.is_stand_in(value):
            # An equal placeholder does not show that this is the same credential; a shared variable
            # does.
            names = [*self._resolved.inserted_names(self._name, key), key]
            if shared := [name for name in names if name in stems]:
                credential = replace(credential, stem=shared[0], is_repetition=False)
            else:
                needle = self._resolved.narrow_needle(value)
                if key not in WORD_FIELDS:
                    credential = replace(credential, stem=key, is_repetition=False)
                    before = key if text == value else ""
        for start, end in needle.find(text, before):
            if text[start:end] in {value, quote(value, safe="", errors="surrogateescape")}:
                yield start, end, replace(credential, url=text[start:end] != value)
