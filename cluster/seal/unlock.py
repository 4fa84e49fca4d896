"""The unlock key and the seal file, which a manager needs before it can read anything else.

A manager must keep the root key and its TLS key across a restart, but a thief of its disk must not
get these keys. So they are stored in the *seal file*, which only an *unlock key* decrypts. A person
keeps the unlock key, and gives it to the manager after each start. The manager never stores the
unlock key.

A running manager must be able to rewrite the seal file, for example when it renews its TLS key. So
the file's body is encrypted with a separate *seal key*, which an unlocked manager keeps in memory.
A *slot* at the start of the file contains the seal key, encrypted with the unlock key. The unlock
key is 32 random bytes, so HKDF suffices: slow password hashing would add nothing. Source: ADR 0005.

    file   magic "SRSEAL" | format u16 = 1 | slot | body | SHA-256 of all preceding bytes
    slot   salt 32 | nonce 12 | seal key 32 | tag 16, encrypted with the unlock key
    body   salt 32 | nonce 12 | padded msgpack | tag 16, encrypted with the seal key;
           the tag also covers everything before the body
    text   SRUNLK-1- and 8 groups of 7 base32 characters: the unlock key and a 3-byte checksum

The SHA-256 hash at the end distinguishes a corrupted file from a wrong unlock key. The
authentication tags of the slot and the body detect forgery.

Format 1, shown above, has room for only one unlock key. Once a cluster's unlock keys change, its
managers write format 2, with a slot for each key. Writing such a slot needs only the stored
`UnlockKeyHalf`, which cannot decrypt it. Source: ADR 0019.

    file   magic "SRSEAL" | format u16 = 2 | number of slots u8 | slots | body | SHA-256 as above
    slot   unlock key id (5 bytes) | seal key, encrypted by `cluster.seal.offline_key` (140 bytes)
"""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path

import msgspec

from strongroom.cluster.host import durable
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api.keys import UnlockKeyDraft
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.key_checks import MOST_KEYS
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.undecodable import UNDECODABLE
from strongroom.cluster.seal import aead, offline_key
from strongroom.cluster.seal.offline_key import KeyText

SIZE_LIMIT = 1_048_576
"""Maximum size of a seal file, in bytes."""

_MAGIC = b"SRSEAL"
_HEADER = _MAGIC + (1).to_bytes(2)
_SLOT_SIZE = aead.KEY_SIZE + aead.SALTED_OVERHEAD
_SMALLEST = len(_HEADER) + _SLOT_SIZE + aead.SALTED_OVERHEAD + aead.DIGEST_SIZE
_SLOT_INFO = b"strongroom seal file slot 1"
_BODY_INFO = b"strongroom seal file body 1"
_VERIFIER_INFO = b"strongroom unlock verifier 1"
_PRIVATE_INFO = b"strongroom unlock x25519 1"

_HEADER_2 = _MAGIC + (2).to_bytes(2)
_HEADERS = (_HEADER, _HEADER_2)
_SLOT_PURPOSE = "strongroom seal file slot 2"
_SLOT_SIZE_2 = offline_key.ID_SIZE + aead.KEY_SIZE + offline_key.OVERHEAD

_TEXT = KeyText(b"SRUNLK-1-", b"strongroom unlock key 1", "an", "unlock key")


@dataclass(frozen=True, slots=True)
class UnlockKeyHalf:
    """The two values that the cluster stores in place of an unlock key.

    They are derived from the key, and do not reveal it. They let a manager check a key that a
    person enters. They also let it encrypt data that only the unlock key can decrypt.
    """

    public_key: bytes
    """The X25519 public key (32 bytes) that is derived from the unlock key."""
    verifier: SecretBytes
    """32 bytes derived from the unlock key, with which the cluster verifies that key.

    They also serve as the `proof_key` argument of `offline_key.seal`.
    """

    @property
    def id(self) -> str:
        """The unlock key's id as shown to users: 8 base32 characters."""
        return offline_key.key_id(self.public_key)

    def check(self) -> None:
        """Raise InvalidRequest if the field `public_key` or `verifier` is malformed."""
        size = len(self.verifier)
        if size != aead.KEY_SIZE:
            raise errors.InvalidRequest("the verifier of an unlock key has 32 bytes")
        # Only a trial finds a public key that HPKE refuses.
        aead.hpke_seal(self.public_key, _SLOT_PURPOSE, b"", SecretBytes(b""))

    def seal(
        self, purpose: str, info: bytes, secret: SecretBytes, bound: bytes, entropy: Entropy
    ) -> bytes:
        """Encrypt `secret` so that only the holder of the unlock key can decrypt it.

        `purpose` and `info` are constants that name the secret's use. `bound` is the associated
        data: it is authenticated, but not included in the result. To decrypt, pass the same three
        values to `UnlockKey.open`.
        """
        return offline_key.seal(
            self.public_key, self.verifier, purpose, info, secret, bound, entropy
        )


@dataclass(frozen=True, slots=True)
class UnlockKey:
    """An unlock key, which a person keeps and which decrypts every manager's seal file."""

    key: SecretBytes

    def __post_init__(self) -> None:
        if len(self.key) != aead.KEY_SIZE:
            raise errors.InvariantViolation("an unlock key has 32 bytes")

    @classmethod
    def generate(cls, entropy: Entropy) -> UnlockKey:
        """Generate a new random unlock key."""
        return cls(SecretBytes(entropy.token(aead.KEY_SIZE)))

    @classmethod
    def parse(cls, text: SecretBytes) -> UnlockKey:
        """Parse an unlock key from its text form. Raises InvalidRequest if `text` is malformed."""
        return cls(_TEXT.read(text))

    def text(self) -> SecretBytes:
        """Return the unlock key as the ASCII text that is shown to the user once, at creation."""
        return _TEXT.write(self.key)

    @property
    def half(self) -> UnlockKeyHalf:
        """The public key and verifier that the cluster stores instead of this unlock key."""
        public_key = aead.hpke_keypair(self._private_key).public_key
        return UnlockKeyHalf(public_key, SecretBytes(unlock_verifier(self)))

    def for_cluster(self) -> UnlockKeyDraft:
        """Return the API request body that registers this unlock key without revealing it."""
        return UnlockKeyDraft(public_key=self.half.public_key, verifier=unlock_verifier(self))

    def open(self, purpose: str, info: bytes, sealed: bytes, bound: bytes) -> SecretBytes:
        """Decrypt `sealed`, a result of `UnlockKeyHalf.seal`, or raise OpenFailed.

        `purpose`, `info` and `bound` must be the values that were used for encryption.
        """
        proof = SecretBytes(unlock_verifier(self))
        return offline_key.open_sealed(self._private_key, proof, purpose, info, sealed, bound)

    @property
    def _private_key(self) -> SecretBytes:
        return aead.derive(self.key, b"", _PRIVATE_INFO)


@dataclass(frozen=True, slots=True)
class SealFileContents:
    """The decrypted contents of a seal file: a manager's keys, certificates and identity.

    `root_key` is empty while the manager's request to join the cluster is pending.
    """

    root_key: SecretBytes
    engine_ca_certificate: bytes
    engine_ca_key: SecretBytes
    tls_certificate_chain: bytes
    tls_key: SecretBytes
    manager_id: str
    trust_domain: str
    cluster_id: str
    pending: SecretBytes = field(default_factory=lambda: SecretBytes(b""))
    """The data with which this manager can resume an unfinished attempt to join a cluster.

    The data is serialised, and may include a private key.
    """
    next_root_key: SecretBytes = field(default_factory=lambda: SecretBytes(b""))
    """The new root key during a root key rotation; otherwise empty.

    Every manager saves the new key here before the cluster starts to use it.
    """

    @property
    def identity(self) -> SpiffeId:
        """The manager's identity."""
        return SpiffeId(self.trust_domain, Kind.MANAGER, self.manager_id)

    def with_root_key(self, root_key: SecretBytes) -> SealFileContents:
        """Return these seal file contents with `root_key` as the current root key.

        If this changes the root key, `next_root_key` is cleared, because the rotation is complete.
        """
        if root_key == self.root_key:
            return self
        return replace(self, root_key=root_key, next_root_key=SecretBytes(b""))


@dataclass(frozen=True, slots=True)
class SealKey:
    """Everything that a manager needs to rewrite its seal file without an unlock key.

    `key` is the seal key, which encrypts the file's body. An unlocked manager keeps it in memory.
    """

    key: SecretBytes
    start: bytes = field(repr=False)
    """The seal file's header: the format, and `key` encrypted for each unlock key."""
    opener: UnlockKeyHalf
    """Identifies the unlock key with which the seal file was opened (or created)."""

    @property
    def key_ids(self) -> frozenset[str]:
        """The ids of the unlock keys that can decrypt the seal file."""
        if self.start.startswith(_HEADER):
            return frozenset({self.opener.id})
        return frozenset(
            offline_key.id_text(slot[: offline_key.ID_SIZE]) for slot in _split_slots(self.start)
        )

    def for_keys(self, halves: Iterable[UnlockKeyHalf], entropy: Entropy) -> SealKey:
        """Return a new `SealKey` that only the unlock keys described by `halves` can decrypt.

        The seal key is replaced, because the holder of a removed unlock key might know it.
        """
        key = SecretBytes(entropy.token(aead.KEY_SIZE))
        slots = [
            offline_key.id_bytes(half.public_key)
            + half.seal(_SLOT_PURPOSE, _SLOT_INFO, key, _HEADER_2, entropy)
            for half in halves
        ]
        if not 0 < len(slots) <= MOST_KEYS:
            raise errors.InvariantViolation(f"a seal file has 1 to {MOST_KEYS} unlock keys")
        return replace(self, key=key, start=_HEADER_2 + bytes([len(slots)]) + b"".join(slots))


class _Body(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The msgpack structure in which `SealFileContents` is serialised before it is encrypted."""

    root_key: bytes
    engine_ca_certificate: bytes
    engine_ca_key: bytes
    tls_certificate_chain: bytes
    tls_key: bytes
    manager_id: str
    trust_domain: str
    cluster_id: str
    pending: bytes
    next_root_key: bytes = b""
    """The new root key during a root key rotation.

    At other times the field is omitted.
    """

    def __repr__(self) -> str:
        return "_Body(<redacted>)"


def unlock_verifier(unlock_key: UnlockKey) -> bytes:
    """Derive 32 bytes that can be stored to verify `unlock_key` later without revealing it."""
    return aead.derive(unlock_key.key, b"", _VERIFIER_INFO).reveal()


def create_seal_file(
    path: Path, unlock_key: UnlockKey, contents: SealFileContents, entropy: Entropy
) -> SealKey:
    """Create a seal file that `unlock_key` decrypts, and return the key for rewriting the file.

    Raises AlreadyExists if `path` exists, and OSError if writing fails.
    """
    key = SecretBytes(entropy.token(aead.KEY_SIZE))
    slot = aead.seal_salted(unlock_key.key, _SLOT_INFO, key.reveal(), _HEADER, entropy)
    seal_key = SealKey(key, _HEADER + slot, unlock_key.half)
    durable.create(path, _pack(seal_key, contents, entropy))
    return seal_key


def rewrite_seal_file(
    path: Path, seal_key: SealKey, contents: SealFileContents, entropy: Entropy
) -> None:
    """Replace the seal file at `path` atomically and durably with the encrypted `contents`.

    The unlock keys in `seal_key.key_ids` can decrypt the new file. The old file is erased, because
    a removed unlock key would still decrypt it. Raises OSError.
    """
    durable.replace_and_erase(path, _pack(seal_key, contents, entropy))


def open_seal_file(path: Path, unlock_key: UnlockKey) -> tuple[SealFileContents, SealKey]:
    """Decrypt the seal file at `path`; return its contents and the key for rewriting the file.

    Raises PermissionDenied if `unlock_key` is wrong, IntegrityError if the file is damaged or has a
    newer format, and NotFound if the file does not exist.
    """
    # The digest comes first, so that a damaged file is not reported as a wrong key.
    content = _check_and_strip_digest(_read(path))
    start = content[: _measure_start(content)]
    try:
        key = _open_start(unlock_key, start)
    except errors.OpenFailed:
        raise errors.PermissionDenied(
            "the unlock key does not open this manager's seal file; try another key; while a "
            "majority of managers is unlocked, `strongroom key unlock ls` lists the keys"
        ) from None
    try:
        padded = aead.open_salted(key, _BODY_INFO, content[len(start) :], start)
        body = msgspec.msgpack.decode(aead.unpad(padded), type=_Body)
    except (errors.OpenFailed, *UNDECODABLE):
        raise _make_damage_error() from None
    return _from_body(body), SealKey(key, start, unlock_key.half)


def seal_beside(
    seal_key: SealKey, info: bytes, secret: SecretBytes, bound: bytes, entropy: Entropy
) -> bytes:
    """Encrypt `secret` for a backup, so that the cluster's only unlock key can decrypt it.

    The manager does not have the unlock key. So it encrypts with the seal key, and puts the seal
    file's slot beside the ciphertext. The unlock key can recover the seal key from that slot.

    The seal file must be in format 1. `open_beside` needs the same `info` (the purpose) and `bound`
    (the associated data).
    """
    if not seal_key.start.startswith(_HEADER):
        raise errors.InvariantViolation("a cluster without a list of unlock keys has only one")
    slot = seal_key.start.removeprefix(_HEADER)
    sealed = aead.seal_salted(seal_key.key, info, secret.reveal(), slot + bound, entropy)
    return slot + sealed


def open_beside(unlock_key: UnlockKey, info: bytes, sealed: bytes, bound: bytes) -> SecretBytes:
    """Decrypt the secret that `seal_beside` encrypted into `sealed`. Raises OpenFailed."""
    slot, secret = sealed[:_SLOT_SIZE], sealed[_SLOT_SIZE:]
    key = _open_slot(unlock_key, slot)
    return SecretBytes(aead.open_salted(key, info, secret, slot + bound))


def _open_slot(unlock_key: UnlockKey, slot: bytes) -> SecretBytes:
    """Decrypt the `slot` of a seal file in format 1, and return the seal key.

    Raises OpenFailed if `unlock_key` is wrong.
    """
    return SecretBytes(aead.open_salted(unlock_key.key, _SLOT_INFO, slot, _HEADER))


def _open_start(unlock_key: UnlockKey, start: bytes) -> SecretBytes:
    """Find the slot for `unlock_key` at the start of a seal file, and return the seal key.

    `start` is everything before the file's body. Raises OpenFailed if `unlock_key` decrypts no
    slot.
    """
    if start.startswith(_HEADER):
        return _open_slot(unlock_key, start.removeprefix(_HEADER))
    own = offline_key.id_bytes(unlock_key.half.public_key)
    for slot in _split_slots(start):
        if slot.startswith(own):
            sealed = slot.removeprefix(own)
            return unlock_key.open(_SLOT_PURPOSE, _SLOT_INFO, sealed, _HEADER_2)
    raise errors.OpenFailed


def _measure_start(content: bytes) -> int:
    """Return the number of bytes at the start of a seal file, before the encrypted body.

    `content` has the file's bytes. Raises IntegrityError if the file is too short for the number of
    slots that it declares.
    """
    if content.startswith(_HEADER):
        return len(_HEADER) + _SLOT_SIZE
    size = len(_HEADER_2) + 1 + content[len(_HEADER_2)] * _SLOT_SIZE_2
    if size + aead.SALTED_OVERHEAD > len(content):
        raise _make_damage_error()
    return size


def _split_slots(start: bytes) -> list[bytes]:
    """Return the slots of a seal file in format 2. `start` is everything before the body."""
    slots = start[len(_HEADER_2) + 1 :]
    return [slots[at : at + _SLOT_SIZE_2] for at in range(0, len(slots), _SLOT_SIZE_2)]


def _read(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            content = file.read(SIZE_LIMIT + 1)
    except FileNotFoundError:
        raise errors.NotFound(
            f"there is no {path}; run `strongroom init` or `strongroom join`"
        ) from None
    if len(content) > SIZE_LIMIT:
        raise errors.IntegrityError(f"{path} is larger than any file that was written there")
    return content


def _pack(seal_key: SealKey, contents: SealFileContents, entropy: Entropy) -> bytes:
    padded = aead.pad(msgspec.msgpack.encode(_to_body(contents)))
    start = seal_key.start
    content = start + aead.seal_salted(seal_key.key, _BODY_INFO, padded, start, entropy)
    if len(content) + aead.DIGEST_SIZE > SIZE_LIMIT:
        # Such a file could never be read again.
        raise errors.InvariantViolation("the contents of the seal file are too large")
    return content + aead.digest(content)


def _check_and_strip_digest(file: bytes) -> bytes:
    """Verify a seal file's format and trailing SHA-256 hash; return the file without the hash."""
    if file.startswith(_MAGIC) and not file.startswith(_HEADERS):
        raise errors.IntegrityError(
            "this version cannot read the format of the seal file; run the version that wrote it"
        )
    content, digest = file[: -aead.DIGEST_SIZE], file[-aead.DIGEST_SIZE :]
    if len(file) < _SMALLEST or not file.startswith(_HEADERS) or aead.digest(content) != digest:
        raise _make_damage_error()
    return content


def _make_damage_error() -> errors.IntegrityError:
    return errors.IntegrityError(
        "the seal file is damaged; put back a copy, or remove this manager and join it again"
    )


def _to_body(contents: SealFileContents) -> _Body:
    return _Body(
        root_key=contents.root_key.reveal(),
        engine_ca_certificate=contents.engine_ca_certificate,
        engine_ca_key=contents.engine_ca_key.reveal(),
        tls_certificate_chain=contents.tls_certificate_chain,
        tls_key=contents.tls_key.reveal(),
        manager_id=contents.manager_id,
        trust_domain=contents.trust_domain,
        cluster_id=contents.cluster_id,
        pending=contents.pending.reveal(),
        next_root_key=contents.next_root_key.reveal(),
    )


def _from_body(body: _Body) -> SealFileContents:
    return SealFileContents(
        root_key=SecretBytes(body.root_key),
        engine_ca_certificate=body.engine_ca_certificate,
        engine_ca_key=SecretBytes(body.engine_ca_key),
        tls_certificate_chain=body.tls_certificate_chain,
        tls_key=SecretBytes(body.tls_key),
        manager_id=body.manager_id,
        trust_domain=body.trust_domain,
        cluster_id=body.cluster_id,
        pending=SecretBytes(body.pending),
        next_root_key=SecretBytes(body.next_root_key),
    )
