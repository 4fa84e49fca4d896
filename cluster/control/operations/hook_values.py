"""Decrypts the versions of a secret for a call or a test of its hook."""

from collections.abc import Iterable
from contextlib import suppress

from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.hook.contract import Credential
from strongroom.cluster.protocol.errors import IntegrityError, VersionNotFound
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.sealed_store import SealedStore


def open_version(store: SealedStore, secret: SecretRecord, number: VersionNumber) -> Credential:
    """Return a version, without a value if that is destroyed. Raises IntegrityError."""
    try:
        value = store.open_value(SecretId(secret.id), number)
    except VersionNotFound:
        value = None
    version = versions.find(secret, number)
    if version is None:
        return Credential(number, value)
    return Credential(number, value, version.revoked is not None, versions.has_leaked(version))


def open_older(
    store: SealedStore, secret: SecretRecord, numbers: Iterable[int]
) -> tuple[Credential, ...]:
    """Return those of the versions `numbers` whose values can be read."""
    opened = []
    for number in numbers:
        # A damaged old value must not stop the rotation that replaces it.
        with suppress(IntegrityError):
            opened.append(open_version(store, secret, VersionNumber(number)))
    return tuple(credential for credential in opened if credential.value is not None)


def wipe(*credentials: Credential | None) -> None:
    """Overwrite the decrypted values."""
    for credential in credentials:
        if credential is not None and credential.value is not None:
            credential.value.wipe()
