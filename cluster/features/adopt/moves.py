"""The data model of `compose adopt`: how each compose service gets its secrets. Pure.

The same objects describe the planned changes, and are saved for later runs of the command. They
contain no secret values.
"""

import hashlib
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import Final
from urllib.parse import quote, unquote

from msgspec import Struct
from msgspec.structs import replace

from strongroom.cluster.protocol.wrapper_files import EXEC_FILE, SHELL_FILE

RESTART_OPTION: Final = "on-change-restart"
HOOK_NETWORK: Final = "strongroom-databases"
"""The Docker network on which hooks reach databases.

packaging/small-cluster/small-cluster creates it.
"""
WORD_FIELDS: Final = ("entrypoint", "command", "healthcheck")


class Insert(Struct, frozen=True, omit_defaults=True):
    """A placeholder for a secret inside a text."""

    secret: str
    url: bool = False
    """Whether the value is percent-encoded at this position."""
    merged_from: str = ""
    """The name of the secret that this placeholder used before a merge, or "" without a merge.

    The file in the container still has that name.
    """

    @property
    def file(self) -> str:
        """The name of the secret's file in the volume. Merging secrets does not rename it."""
        return self.merged_from or self.secret


Text = tuple[str | Insert, ...]


class Variable(Struct, frozen=True, omit_defaults=True):
    """An environment variable whose value is or contains a credential."""

    name: str
    text: Text
    source: str = ""
    """The `.env` variable that supplies this variable's whole value, if any."""
    setting: str = ""
    """The name of the variable that tells the image where the secret's file is.

    An example is `POSTGRES_PASSWORD_FILE`. If this field is empty, a wrapper script exports the
    secret's value instead.
    """
    prefix: str = ""
    emptied: bool = False
    """Whether the override file sets the variable to "" instead of `null`.

    That is needed where compose would fill a `null` variable from `.env`.
    """

    @property
    def file(self) -> str:
        """The name of the file in the secrets volume that contains this variable's value."""
        match self.text:
            case (Insert(url=False) as insert,):
                return insert.file
            case _:
                return f"{self.name}.value"


class SecretFile(Struct, frozen=True):
    """An entry of compose's `secrets:`."""

    key: str
    secret: str
    target: str


class Move(Struct, frozen=True, omit_defaults=True):
    """The changes that make one compose service get its credentials from Strongroom."""

    service: str
    name: str
    """The service's name in Strongroom."""
    directory: str
    volume_options: dict[str, str] = {}
    variables: tuple[Variable, ...] = ()
    files: tuple[SecretFile, ...] = ()
    other_secrets: tuple[dict[str, str | int], ...] = ()
    """The entries of the service's `secrets:` that are not moved into Strongroom."""
    entrypoint: tuple[Text, ...] | None = None
    """The entrypoint that the wrapper script starts, or None if there is no wrapper."""
    command: tuple[Text, ...] | None = None
    """The command that the override file sets, or None to use the compose file's command."""
    healthcheck: tuple[Text, ...] | None = None
    own_fields: tuple[str, ...] = ()
    """The fields, such as `command`, that the user added to the override file by hand.

    Later runs do not overwrite these fields with text from the compose file or the image.
    """
    scripts_read_values: bool = False
    """Whether `sh -c` scripts read secrets from shell variables.

    Release 0.3.0 pasted the values into the script's text instead.
    """
    restarts: bool = False
    """Whether the service's containers restart when a secret changes (`RESTART_OPTION`)."""
    harmless: tuple[str, ...] = ()
    """The variables and fields that the user has confirmed with `--harmless`."""
    order: tuple[tuple[str, bool], ...] = ()
    """The order in which secrets get the shell variables `strongroom_1`, `strongroom_2`, etc.

    The order is saved so that adding a secret does not renumber the others. Each entry has the
    secret's file name, and whether the value is percent-encoded.
    """

    @property
    def volume(self) -> str:
        """The name of the service's secrets volume in the override file."""
        return f"{self.service}-strongroom{'-restart' if self.restarts else ''}"

    def words(self, field: str) -> tuple[Text, ...]:
        """Return the words that the override file uses for `field`, such as `command`."""
        return getattr(self, field) or ()

    def inserts(self) -> list[Insert]:
        """Return the distinct secret placeholders in the service's variables and commands."""
        words = (word for field in WORD_FIELDS for word in self.words(field))
        texts = (*(variable.text for variable in self.variables), *words)
        found = dict.fromkeys(insert for text in texts for insert in inserts_of(text))
        places = {form: place for place, form in enumerate(self.order)}
        return sorted(found, key=lambda insert: places.get((insert.file, insert.url), len(places)))

    def numbered_after(self, earlier: Move) -> Move:
        """Return a copy of this move that continues the numbering of secrets in `earlier`.

        Each secret has a numbered shell variable, such as `strongroom_1`. Changing a number would
        break an existing container. The container gets the new definitions at once, but keeps its
        old wrapper script until the next `docker compose up`.
        """
        inserts = earlier.inserts()
        if self.inserts()[: len(inserts)] == inserts:
            return self
        return replace(self, order=tuple((insert.file, insert.url) for insert in inserts))

    def texts_by_key(self) -> dict[str, tuple[Text, ...]]:
        """Return the variables and commands that contain secrets, by variable or field name."""
        words = {key: self.words(key) for key in WORD_FIELDS if has_secret(self.words(key))}
        return {variable.name: (variable.text,) for variable in self.variables} | words

    def copies(self) -> dict[str, tuple[Text, ...]]:
        """Return the override file's copies of the service's variables and commands.

        Each key is a variable's name, or a field such as `command`. Each value is a sequence of
        words, with placeholders for the secrets. A variable counts as one word.
        """
        words = {key: self.words(key) for key in WORD_FIELDS if getattr(self, key) is not None}
        return {variable.name: (variable.text,) for variable in self.variables} | words

    def with_copy(self, key: str, words: Sequence[Text]) -> Move:
        """Return a new `Move` in which `words` replaces the entry `key` of `copies()`."""
        if key in WORD_FIELDS:
            return replace(self, **{key: tuple(words)})
        variables = (
            replace(variable, text=words[0]) if variable.name == key else variable
            for variable in self.variables
        )
        return replace(self, variables=tuple(variables))

    def secrets_by_key(self) -> dict[str, tuple[str, ...]]:
        """Map each variable, command field and `secrets:` entry to the secrets that it uses."""
        found = {key: secrets_of(texts) for key, texts in self.texts_by_key().items()}
        return {file.key: (file.secret,) for file in self.files} | found

    def secret_files(self) -> dict[str, str]:
        """Map the name of each secret file in the service's volume to the secret's name."""
        inserted = {insert.file: insert.secret for insert in self.inserts()}
        return inserted | {file.target: file.secret for file in self.files}

    def templates(self) -> dict[str, str]:
        """Return the templates that generate files in the service's volume, by file name.

        For example, one template may put a password into a URL. Another defines the wrapper
        script's shell variables.
        """
        found = {
            variable.file: "".join(map(_template_part, variable.text))
            for variable in self.variables
            if variable.setting and variable.file not in self.secret_files()
        }
        if self.entrypoint is not None or self.healthcheck is not None:
            found[SHELL_FILE] = "".join(
                f'{self.shell_name(insert)}={{{{ secret "{insert.file}" | '
                f"{'url' if insert.url else 'shell'} }}}}\n"
                for insert in self.inserts()
            )
        if self.variables and EXEC_FILE not in self.secret_files():
            found[EXEC_FILE] = self._exec_script().replace("{{", '{{ "{{" }}')
        return found

    def _exec_script(self) -> str:
        lines = [] if self.entrypoint is None else [self.shell_start()]
        for variable in self.variables:
            name, path = variable.name, f"{self.directory}/{variable.file}"
            if variable.setting:
                # Images refuse a variable together with its file setting.
                lines.append(f"unset {variable.setting}")
                lines.append(f"{name}=$(cat {path}) || exit; export {name}")
            else:
                lines.append(self.export(variable))
        return "\n".join([*lines, ': "${1:?name a command to run}"', 'exec "$@"', ""])

    def export(self, variable: Variable) -> str:
        """Return the shell's `export` command for `variable`.

        The shell must first source `SHELL_FILE`, which contains the secret values.
        """
        return f"export {variable.name}={self.shell_word(variable.text)}"

    def config_name(self, template: str) -> str:
        """Return the name of the config that stores `template`.

        Configs are immutable, so the name includes a hash of the template.
        """
        return f"{self.name[:54]}-{hashlib.sha256(template.encode()).hexdigest()[:8]}"

    def shell_word(self, text: Text) -> str:
        """Quote `text` as one shell word, in which each secret is read from a shell variable."""
        parts = (
            shlex.quote(part) if isinstance(part, str) else f'"${self.shell_name(part)}"'
            for part in text
        )
        return "".join(parts) or "''"

    def shell_start(self) -> str:
        """Return a shell command that sources `SHELL_FILE`, and exits if that fails."""
        return f". {self.directory}/{SHELL_FILE} || exit"

    def shell_name(self, insert: Insert) -> str:
        """Return the name of the shell variable for a secret, such as `strongroom_1`."""
        return f"strongroom_{self.inserts().index(insert) + 1}"


class Corrections(Struct, frozen=True, omit_defaults=True):
    """The values of flags such as `--exclude`, saved for later runs of `compose adopt`.

    Variables are selected as `NAME` or `SERVICE.NAME`.
    """

    include: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()
    names: dict[str, str] = {}
    prefix: str = ""
    """The prefix for the names of secrets and services, or "" for the project's name."""


class Adoption(Struct, frozen=True, omit_defaults=True):
    """All that `compose adopt` records about a project, and needs to write its override file."""

    project: str
    node: str
    owner: str
    """The label value that marks secrets, configs and services as belonging to this project."""
    corrections: Corrections = Corrections()
    moves: tuple[Move, ...] = ()
    restarts: bool = False
    """Whether `--restart-on-change` was given, and `--no-restart-on-change` not since."""
    declines_restarts: bool = False
    """Whether `--no-restart-on-change` was given, and `--restart-on-change` not since."""
    networks: dict[str, tuple[str, ...]] = {}
    """The `networks:` list in the override file, for each service given to `--hook-network`."""


def inserts_of(text: Text) -> Iterator[Insert]:
    """Yield the secret placeholders in `text`."""
    return (part for part in text if isinstance(part, Insert))


def secrets_of(texts: Sequence[Text]) -> tuple[str, ...]:
    """Return the names of the secrets that `texts` refer to, without duplicates."""
    return tuple(dict.fromkeys(insert.secret for text in texts for insert in inserts_of(text)))


def has_secret(words: Sequence[Text] | None) -> bool:
    """Return whether a secret is among the words."""
    return bool(secrets_of(words or ()))


def as_texts(words: Sequence[str]) -> tuple[Text, ...]:
    """Convert plain strings to `Text` values."""
    return tuple((word,) for word in words)


def fill(text: Text, values: Mapping[str, bytes]) -> bytes:
    """Return `text` with each placeholder replaced by the secret's value from `values`."""

    def encode(insert: Insert) -> bytes:
        value = values[insert.secret]
        return quote(value, safe="").encode() if insert.url else value

    return b"".join(part.encode() if isinstance(part, str) else encode(part) for part in text)


def extract(text: Text, filled: str) -> dict[str, str] | None:
    """Recover the secrets' values from a string, by secret name. This is the reverse of `fill`.

    `text` has placeholders, and `filled` is the same text with real values in their places. Returns
    None if the two do not match.
    """
    pattern = "".join(re.escape(part) if isinstance(part, str) else "(.*)" for part in text)
    found = re.fullmatch(pattern, filled, re.DOTALL)
    if found is None:
        return None
    pairs = zip(inserts_of(text), found.groups(), strict=True)
    return {insert.secret: unquote(value) if insert.url else value for insert, value in pairs}


def _template_part(part: str | Insert) -> str:
    if isinstance(part, str):
        return part
    return f'{{{{ secret "{part.file}"{" | url" if part.url else ""} }}}}'
