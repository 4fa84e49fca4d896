"""Renders templates on the node, by replacing placeholders with a service's secrets and configs.

A program that parses the rendered file gets each value byte for byte. If that is impossible,
rendering fails with an error that does not contain the value. Placeholders inside an inserted value
are not expanded. Rendering takes linear time.

The syntax is defined in `cluster.protocol.templates`, the filters in `filters`, and the escaping
for each file format in `escapes`.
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
"""The maximum total size of the input to all filters while one template is rendered."""


@contextmanager
def contents_of(
    files: Sequence[FileSpec], values: Mapping[VersionKey, SecretBytes], service: str
) -> Iterator[Mapping[str, SecretBytes]]:
    """Yield a mapping from file name to content for `files`, with templates rendered.

    `values` must contain only this service's values, so that a template cannot insert another
    service's secret. Rendered content is wiped from memory when the `with` block ends. Raises
    MountRefused, with the file's name, if rendering fails.
    """
    contents: dict[str, SecretBytes] = {}
    made: list[SecretBytes] = []
    try:
        for file in files:
            value = values[version_key(file)]
            if file.template is not None:
                value = _render_file(file, value, values, service)
                made.append(value)
            contents[file.target] = value
        yield contents
    finally:
        for value in made:
            value.wipe()


def texts_of(
    files: Iterable[FileSpec], values: Mapping[VersionKey, SecretBytes]
) -> tuple[TemplateText, ...]:
    """Return the unrendered source text of each template among `files`."""
    return tuple(
        TemplateText(file.target, values[version_key(file)].reveal())
        for file in files
        if file.template is not None
    )


def _render_file(
    file: FileSpec, text: SecretBytes, values: Mapping[VersionKey, SecretBytes], service: str
) -> SecretBytes:
    secrets: dict[str, SecretBytes] = {}
    configs: dict[str, SecretBytes] = {}
    for insert in file.template or ():
        value = values.get(VersionKey(insert.secret_id, insert.version))
        if value is not None:
            (configs if insert.config else secrets)[insert.name] = value
    try:
        return rendered(text, secrets, configs, service)
    except (InvalidRequest, MountRefused) as error:
        raise MountRefused(f"cannot render {file.target}: {error.message}") from None


def rendered(
    text: SecretBytes,
    secrets: Mapping[str, SecretBytes],
    configs: Mapping[str, SecretBytes] = MappingProxyType({}),
    service: str = "NAME",
) -> SecretBytes:
    """Render the template `text`, looking up its placeholders in `secrets` and `configs`.

    Raises InvalidRequest for a syntax error. Raises MountRefused if a value is missing, cannot be
    filtered or escaped, or makes the result too large.
    """
    pieces: list[bytes] = []
    size = 0
    budget = _FilterBudget()
    for part in parse(text.reveal()):
        if isinstance(part, Insert):
            pieces.append(
                _render_insert(part, configs if part.config else secrets, budget, service)
            )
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
    insert: Insert, values: Mapping[str, SecretBytes], budget: _FilterBudget, service: str
) -> bytes:
    kind = "config" if insert.config else "secret"
    if insert.name not in values:
        raise MountRefused(
            f"it inserts {kind} {insert.name}, which the service does not have; run `strongroom "
            f"service update {service} --{kind}-add {insert.name}`"
        )
    value = values[insert.name].reveal()
    try:
        for step in insert.filters:
            budget.spend(len(value))
            value = apply_filter(step, value)
        return ESCAPES[insert.escape](value)
    except Unwritable as error:
        raise MountRefused(f"{kind} {insert.name} {error}") from None
