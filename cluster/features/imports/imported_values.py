"""Sends the values of `secret import` and `compose adopt` to the managers, in batches.

No route returns a value, so the command cannot see whether an entry was edited. It asks the
managers to compare the values, and then sends those that are to be stored. Source: ADR 0028.
"""

from collections.abc import Generator, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.client.output import clear_progress, show_progress
from strongroom.cluster.client.this_release import require_upgraded_managers
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import imports
from strongroom.cluster.protocol.api import secrets as api
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.value_lines import dropped_from

_BATCH_BYTES: Final = 128 * 1024
"""The maximum total size of the secret values in one import request.

The limit stops an import from delaying other writes for long. A single value that exceeds the limit
is sent in a request of its own.
"""


class Value(NamedTuple):
    """A value to compare with the secret `name`, or to store by creating or rotating it."""

    name: str
    value: SecretBytes
    is_new: bool = True
    """True to create the secret, False to rotate an existing secret."""
    labels: Sequence[str] = ()
    """The labels for a new secret, as `KEY=VALUE`."""
    confine: Sequence[str] = ()
    named: bool = False
    """Whether the user asked for this entry in particular, so that it may undo a rotation."""
    as_read: SecretBytes | None = None
    """The bytes from which a byte-order mark or line break was dropped to get `value`, if any."""
    generator: str = ""
    """With `length`, how the value of a new secret was generated, if it was."""
    length: int = 0
    file: bytes = b""
    """Identifies the file that has the value, if the secret is to remember that."""


def is_imported(secret: api.Secret) -> bool:
    """Return whether a secret's current value is the one that was last imported."""
    return any(v["state"] == "primary" and v.get("imported") for v in secret["versions"])


class ImportedValues:
    """Compares and stores imported values. Raises Conflict at managers of an earlier release."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._has_checked_release = False

    def compare(self, values: Iterable[Value], *, remember: bool) -> dict[str, imports.Comparison]:
        """Return what importing each of `values` would mean, by the secret's name.

        With `remember`, a value that equals the current one becomes the last imported value.
        """
        values = [item._replace(is_new=False) for item in values]
        compared: dict[str, imports.Comparison] = {}
        for batch in _split_into_batches(values, imports.COMPARED_AT_ONCE):
            self._check_release()
            show_progress(f"comparing {len(compared) + 1} of {len(values)}")
            entries = [_encode(imports.ComparedValue, item) for item in batch]
            body = imports.Comparisons(secrets=entries, remember=remember, nonce=_nonce())
            response = self._connection.send(imports.compare_values(body=body))
            compared |= {result["name"]: result for result in response["secrets"]}
        clear_progress()
        return compared

    def find_unchanged(self, values: Iterable[tuple[api.Secret, SecretBytes]]) -> set[str]:
        """Return the names of the secrets in `values` that are known to have the given value."""
        asked = (Value(secret["name"], value) for secret, value in values if len(value))
        compared = self.compare(asked, remember=False)
        return {name for name in compared if compared[name]["verdict"] == imports.Verdict.SAME}

    def store(self, values: Sequence[Value]) -> Generator[api.PrimarySet | None]:
        """Store `values` in order, and yield the manager's response for each value.

        If a new secret's name is already taken, None is yielded instead, and the work continues.
        Any other error is raised, and the remaining values are not stored.
        """
        if values:
            self._check_release()
        for batch in _split_into_batches(values, imports.ROTATED_AT_ONCE):
            yield from self._store_batch(batch)

    def _store_batch(self, batch: Sequence[Value]) -> Iterator[api.PrimarySet | None]:
        try:
            responses = self._create(batch) if batch[0].is_new else self._rotate(batch)
        except (
            errors.Conflict,
            errors.IntegrityError,
            errors.InvalidRequest,
            errors.NotFound,
            errors.PermissionDenied,
        ) as error:
            if len(batch) > 1:
                # Nothing was stored. Retry singly, to store the values before the refused one.
                for item in batch:
                    yield from self._store_batch([item])
            elif isinstance(error, errors.AlreadyExists) and batch[0].is_new:
                yield None
            else:
                raise
        else:
            yield from responses

    def _create(self, batch: Sequence[Value]) -> Sequence[api.PrimarySet]:
        secrets = [
            imports.ImportedSecret(
                name=item.name,
                value=item.value.reveal(),
                labels=item.labels,
                confine=item.confine,
                generator=item.generator,
                length=item.length,
                file=item.file,
            )
            for item in batch
        ]
        body = imports.ImportedSecrets(secrets=secrets, nonce=_nonce())
        return self._connection.send(imports.import_secrets(body=body))["secrets"]

    def _rotate(self, batch: Sequence[Value]) -> Sequence[api.PrimarySet]:
        entries = [_encode(imports.ImportedValue, item) for item in batch]
        body = imports.ImportedValues(secrets=entries, nonce=_nonce())
        return self._connection.send(imports.import_versions(body=body))["secrets"]

    def _check_release(self) -> None:
        if not self._has_checked_release:
            require_upgraded_managers(self._connection)
            self._has_checked_release = True


def _encode[Entry: (imports.ImportedValue, imports.ComparedValue)](
    kind: type[Entry], item: Value
) -> Entry:
    dropped = dropped_from(item.as_read) if item.as_read is not None else []
    return kind(
        name=item.name, value=item.value.reveal(), named=item.named, dropped=dropped, file=item.file
    )


def _nonce() -> bytes:
    return Entropy().token(16)


def _split_into_batches(values: Iterable[Value], existing_at_once: int) -> Iterator[list[Value]]:
    """Split `values`, in order, into batches that each fit into one request.

    A batch contains either only new secrets, or only existing ones, up to `existing_at_once`.
    """
    batch: list[Value] = []
    size = 0
    for item in values:
        size += len(item.value)
        limit = imports.CREATED_AT_ONCE if item.is_new else existing_at_once
        if batch and (item.is_new != batch[0].is_new or len(batch) == limit or size > _BATCH_BYTES):
            yield batch
            batch, size = [], len(item.value)
        batch.append(item)
    if batch:
        yield batch
