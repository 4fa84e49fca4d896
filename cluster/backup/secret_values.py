"""Reads secret values from a backup.

Before a command deletes the original copy of a secret, it can check that a backup has the value.
"""

from collections.abc import Collection, Sequence
from pathlib import Path

from strongroom.cluster.backup.keys import OpeningKey
from strongroom.cluster.backup.reading import OpenBackup, Verification
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.codec import decode
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import SecretValueRecord, value_id


def read_verified_values(
    paths: Sequence[Path], key: OpeningKey, versions: Collection[tuple[str, int]]
) -> dict[tuple[str, int], SecretBytes]:
    """Verify a backup as a restore would, and return the values of the requested versions.

    `versions` contains (secret id, version number) pairs. Versions that the backup lacks are
    omitted from the result.
    """
    backup = OpenBackup.open(paths[0], key, *paths[1:])
    for _ in Verification(backup).run():
        pass
    wanted = {
        value_id(SecretId(version[0]), VersionNumber(version[1])): version for version in versions
    }
    found = {}
    for sealed in backup.entries():
        if sealed.kind == Kind.SECRET_VALUE:
            record = decode(Kind.SECRET_VALUE, backup.open_entry(sealed).plaintext)
            if isinstance(record, SecretValueRecord) and record.id in wanted:
                found[wanted[record.id]] = record.value
    return found
