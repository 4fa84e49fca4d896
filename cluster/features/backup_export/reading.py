"""Reads the values of secrets from a backup, for `strongroom backup export`.

No manager is needed. This grants no new access, because anyone with the backup's key can already
decrypt the values. The whole backup is verified first, and the values are then decrypted one at a
time.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import NamedTuple, Self

from strongroom.cluster.backup.reading import OpenBackup, Verification
from strongroom.cluster.protocol.errors import IntegrityError, NotFound
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.codec import decode
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import (
    Generation,
    SecretRecord,
    SecretValueRecord,
    value_id,
)


class ChosenSecret(NamedTuple):
    """The metadata of an exported secret."""

    name: str
    labels: dict[str, str]
    confined_to: tuple[str, ...]
    generator: str
    length: int


@dataclass(frozen=True, slots=True)
class SecretExport:
    """A verified backup, and the secrets that are to be exported from it."""

    backup: OpenBackup
    chosen: dict[bytes, ChosenSecret]
    """The secrets to export, keyed by the engine key under which each value is stored."""

    @classmethod
    def choose(cls, backup: OpenBackup, names: Collection[str], version: int | None = None) -> Self:
        """Verify `backup`, and select the secrets in `names`, or all if `names` is empty.

        Names are case-insensitive. `version` selects another version than the primary. Raises
        NotFound, and the errors of `Verification.run`.
        """
        for _ in Verification(backup).run():
            pass
        wanted = {name.lower() for name in names}
        chosen = {}
        for sealed in backup.entries():
            if sealed.kind != Kind.SECRET:
                continue
            secret = decode(Kind.SECRET, backup.open_entry(sealed).plaintext)
            if isinstance(secret, SecretRecord) and (not wanted or secret.name.lower() in wanted):
                record_id = value_id(SecretId(secret.id), _choose_version(secret, version))
                key = backup.keyring.engine_key(Kind.SECRET_VALUE.value, record_id)
                made = secret.generated_as or Generation("")
                chosen[key] = ChosenSecret(
                    secret.name, secret.labels, secret.confined_to, made.generator, made.length
                )
        found = {secret.name.lower() for secret in chosen.values()}
        if missing := [name for name in names if name.lower() not in found]:
            raise NotFound(
                f"the backup has no secret {', '.join(missing)}; check the name, or use a newer "
                "backup, or an earlier one if the secret was removed; nothing was exported; see "
                "docs/how-to/undo.md#a-removed-secret"
            )
        if not chosen:
            raise NotFound("the backup has no secrets; use a newer backup")
        return cls(backup, chosen)

    def read_values(self) -> Iterator[tuple[ChosenSecret, SecretBytes]]:
        """Yield each chosen secret with its value. Raises IntegrityError."""
        left = dict(self.chosen)
        for sealed in self.backup.entries():
            if (secret := left.pop(sealed.key, None)) is not None:
                record = decode(Kind.SECRET_VALUE, self.backup.open_entry(sealed).plaintext)
                if isinstance(record, SecretValueRecord):
                    yield secret, record.value
        if left:
            raise IntegrityError("the backup lacks the value of a secret; use an earlier backup")


def _choose_version(secret: SecretRecord, wanted: int | None) -> VersionNumber:
    """Return `wanted`, or the primary's number. Raises NotFound if the value is not stored."""
    if wanted is None:
        return secret.primary.number
    kept = [version.number for version in secret.versions if not version.destroyed]
    if wanted not in kept:
        raise NotFound(
            f"the backup has no value for version {wanted} of secret {secret.name}, only for "
            f"{', '.join(map(str, kept))}; nothing was exported; see "
            "docs/how-to/undo.md#a-wrong-value"
        )
    return VersionNumber(wanted)
