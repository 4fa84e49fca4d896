"""The keys that decrypt a backup: the cluster's unlock keys and recovery keys.

For each such key, a backup has a *slot*: a copy of the store's root key, encrypted for that key.
Managers store none of these keys, but can encrypt for them (see `cluster.seal.offline_key`).

A cluster from store format 1 has no list of unlock keys until a manager records its only key. The
slot of that key is encrypted like a manager's seal file.

A recovery key is 32 random bytes, written as SRRECV-1- and 8 groups of 7 base32 characters. Two
keys are derived from it with HKDF-SHA256: a *proof key* and an X25519 key. The root key is first
sealed with the proof key, which proves that the cluster created the slot. The result is then
encrypted for the X25519 key with HPKE.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.backup.file import KeySlot
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.api.recovery_keys import RecoveryKeyDraft
from strongroom.cluster.protocol.errors import OpenFailed, PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal import aead, offline_key
from strongroom.cluster.seal.offline_key import KeyText
from strongroom.cluster.seal.unlock import (
    SealKey,
    UnlockKey,
    UnlockKeyHalf,
    open_beside,
    seal_beside,
)
from strongroom.cluster.store.records.cluster import RecoveryKeyRecord

_TEXT: Final = KeyText(b"SRRECV-1-", b"strongroom recovery key 1", "a", "recovery key")
_SLOT_INFO: Final = b"strongroom backup slot 1"
_PURPOSE: Final = "strongroom backup 1"
UNLOCK: Final = "unlock-"
"""The prefix of `KeySlot.key_id` for an unlock key. The ids of recovery keys have no prefix."""


@dataclass(frozen=True, slots=True)
class RecoveryKey:
    """A secret recovery key, which its owner stores outside the cluster."""

    key: SecretBytes

    @classmethod
    def generate(cls, entropy: Entropy) -> RecoveryKey:
        """Return a new random recovery key."""
        return cls(SecretBytes(entropy.token(aead.KEY_SIZE)))

    @classmethod
    def parse(cls, text: SecretBytes) -> RecoveryKey:
        """Parse a recovery key from its text form. Raises InvalidRequest if `text` is invalid."""
        return cls(_TEXT.read(text))

    def text(self) -> SecretBytes:
        """Return the recovery key as the ASCII text (SRRECV-1-...) that the user is shown once."""
        return _TEXT.write(self.key)

    @property
    def public_key(self) -> bytes:
        """The public key (32 bytes) for which the cluster encrypts backups."""
        return aead.hpke_keypair(self._private_key).public_key

    @property
    def proof_key(self) -> SecretBytes:
        """The key (32 bytes) with which the cluster proves that it created a backup."""
        return aead.derive(self.key, b"", b"strongroom recovery proof 1")

    def for_cluster(self) -> RecoveryKeyDraft:
        """Return the public key and the proof key as the body of `POST /v1/recovery-keys`."""
        return RecoveryKeyDraft(public_key=self.public_key, proof_key=self.proof_key.reveal())

    def open(self, slot: KeySlot, bound: bytes) -> SecretBytes:
        """Decrypt the store's root key from a backup's `slot`, or raise OpenFailed.

        `bound` is the backup's encoded header. Decryption fails if the header was changed.
        """
        return offline_key.open_sealed(
            self._private_key, self.proof_key, _PURPOSE, _SLOT_INFO, slot.sealed, bound
        )

    @property
    def _private_key(self) -> SecretBytes:
        return aead.derive(self.key, b"", b"strongroom recovery x25519 1")


OpeningKey = UnlockKey | RecoveryKey

__all__ = [
    "OpeningKey",
    "RecoveryKey",
    "UnlockKey",
    "check_public_key",
    "open_root_key",
    "opened_by",
    "opening_key",
    "seal_root_key",
]


def opening_key(text: SecretBytes) -> RecoveryKey | None:
    """Parse the optional recovery key that a user has supplied for opening a backup.

    Returns None if `text` is empty. Raises InvalidRequest if it is not a recovery key.
    """
    return RecoveryKey.parse(text) if text else None


def seal_root_key(
    root_key: SecretBytes,
    unlock_keys: Sequence[UnlockKeyHalf] | SealKey,
    recovery_keys: Iterable[RecoveryKeyRecord],
    head: bytes,
    entropy: Entropy,
) -> tuple[KeySlot, ...]:
    """Encrypt `root_key` once for each unlock key and recovery key, for a new backup.

    Each returned slot also authenticates `head`, the backup's encoded header. For an older cluster
    without a list of unlock keys, pass this manager's `SealKey` as `unlock_keys`.
    """
    if isinstance(unlock_keys, SealKey):
        slots = [KeySlot("", seal_beside(unlock_keys, _SLOT_INFO, root_key, head, entropy))]
    else:
        slots = [
            KeySlot(UNLOCK + half.id, half.seal(_PURPOSE, _SLOT_INFO, root_key, head, entropy))
            for half in unlock_keys
        ]
    for record in recovery_keys:
        sealed = offline_key.seal(
            record.public_key, record.proof_key, _PURPOSE, _SLOT_INFO, root_key, head, entropy
        )
        slots.append(KeySlot(record.id, sealed))
    return tuple(slots)


def open_root_key(key: OpeningKey, slots: Iterable[KeySlot], head: bytes) -> SecretBytes:
    """Decrypt the root key from a backup's `slots`. Raises PermissionDenied if `key` is wrong."""
    slots = tuple(slots)
    with suppress(OpenFailed):
        for slot in slots:
            if isinstance(key, RecoveryKey):
                if slot.key_id == offline_key.key_id(key.public_key):
                    return key.open(slot, head)
            elif slot.key_id == UNLOCK + key.half.id:
                return key.open(_PURPOSE, _SLOT_INFO, slot.sealed, head)
            elif not slot.key_id:
                return open_beside(key, _SLOT_INFO, slot.sealed, head)
    raise PermissionDenied(
        f"this key does not open the backup; it opens with {' or '.join(opened_by(slots))}"
    )


def opened_by(slots: Iterable[KeySlot]) -> list[str]:
    """Describe each key that can decrypt a backup, for example "recovery key ID"."""
    return [_describe_key(slot.key_id) for slot in slots]


def _describe_key(key_id: str) -> str:
    if not key_id:
        return "the cluster's unlock key of that time"
    if key_id.startswith(UNLOCK):
        return f"unlock key {key_id.removeprefix(UNLOCK)}"
    return f"recovery key {key_id}"


def check_public_key(public_key: bytes) -> None:
    """Raise InvalidRequest unless `public_key` is a valid key for encrypting backups."""
    aead.hpke_seal(public_key, _PURPOSE, b"", SecretBytes(b""))
