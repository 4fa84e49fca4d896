"""Renders templates: inserts a service's secrets and configs into a config, on the node.

A program that reads the result gets each value byte for byte, or the file is refused with a reason,
which does not quote the value. Inserted values are not searched for references. Takes linear time.
`cluster.protocol.templates` has the language, `filters` the filters and `escapes` the formats.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from types import MappingProxyType
from typing import Final

from strongroom.agent.mounts.escapes import ESCAPES, Unwritable
from strongroom.agent.mounts.filters import apply_filter
from strongroom.agent.session.assignments import version_key
from strongroom.cluster.protocol.errors import InvalidRequest, MountRefused
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.templates import Insert, parse
from strongroom.cluster.protocol.wire import FileSpec, TemplateText, VersionKey

MAX_RENDERED_BYTES: Final = 1_048_576
MAX_FILTERED_BYTES: Final = 8 * 1_048_576
"""The most bytes that a template's filters may read in total, however small their results."""


@contextmanager
def contents_of(
    files: Sequence[FileSpec], values: Mapping[VersionKey, SecretBytes]
) -> Iterator[Mapping[str, SecretBytes]]:
    """Yield the content of each file by its target: its value, or the rendered template.

    `values`: those of `files`, and no others, so a template cannot insert another service's secret.
    What was rendered is wiped at the end of the block. Raises MountRefused, which names the target.
    """
    contents: dict[str, SecretBytes] = {}
    made: list[SecretBytes] = []
    try:
        for file in files:
            value = values[version_key(file)]
            if file.template is not None:
                value = _render_file(file, value, values)
                made.append(value)
            contents[file.target] = value
        yield contents
    finally:
        for value in made:
            value.wipe()


def texts_of(
    files: Iterable[FileSpec], values: Mapping[VersionKey, SecretBytes]
) -> tuple[TemplateText, ...]:
    """Return the texts of the templates among `files`."""
    return tuple(
        TemplateText(file.target, values[version_key(file)].reveal())
        for file in files
        if file.template is not None
    )


def _render_file(
    file: FileSpec, text: SecretBytes, values: Mapping[VersionKey, SecretBytes]
) -> SecretBytes:
    secrets: dict[str, SecretBytes] = {}
    configs: dict[str, SecretBytes] = {}
    for insert in file.template or ():
        value = values.get(VersionKey(insert.secret_id, insert.version))
        if value is not None:
            (configs if insert.config else secrets)[insert.name] = value
    try:
        return rendered(text, secrets, configs)
    except (InvalidRequest, MountRefused) as error:
        raise MountRefused(f"cannot render {file.target}: {error.message}") from None


def rendered(
    text: SecretBytes,
    secrets: Mapping[str, SecretBytes],
    configs: Mapping[str, SecretBytes] = MappingProxyType({}),
) -> SecretBytes:
    """Return a template's text with `secrets` and `configs` inserted by their names in it.

    Raises InvalidRequest for invalid text, and MountRefused if a value is missing, cannot be
    filtered or written in its format, or makes the result too large.
    """
    pieces: list[bytes] = []
    size = 0
    budget = _FilterBudget()
    for part in parse(text.reveal()):
        if isinstance(part, Insert):
            pieces.append(_render_insert(part, configs if part.config else secrets, budget))
        else:
            pieces.append(part)
        size += len(pieces[-1])
        if size > MAX_RENDERED_BYTES:
            raise MountRefused(f"it has more than {MAX_RENDERED_BYTES} bytes with what it inserts")
    return SecretBytes(b"".join(pieces))


class _FilterBudget:
    def __init__(self) -> None:
        self._read_bytes = 0

    def spend(self, size: int) -> None:
        self._read_bytes += size
        if self._read_bytes > MAX_FILTERED_BYTES:
            raise MountRefused(
                f"its filters read more than {MAX_FILTERED_BYTES} bytes; use fewer filters or "
                "smaller values"
            )


def _render_insert(
    insert: Insert, values: Mapping[str, SecretBytes], budget: _FilterBudget
) -> bytes:
    kind = "config" if insert.config else "secret"
    if insert.name not in values:
        raise MountRefused(
            f"it inserts {kind} {insert.name}, which the service does not have; run `strongroom "
            f"service update NAME --{kind}-add {insert.name}`"
        )
    value = values[insert.name].reveal()
    try:
        for step in insert.filters:
            budget.spend(len(value))
            value = apply_filter(step, value)
        return ESCAPES[insert.escape](value)
    except Unwritable as error:
        raise MountRefused(f"{kind} {insert.name} {error}") from None
