"""Simulates an attacker who decrypts secrets from the files and free blocks of a stolen disk.

The search knows only SQLite's layout, where a record follows its name, and misses records that span
blocks. So a decrypted value proves a leak, but finding nothing does not prove safety.
"""

import hashlib
import mmap
import re
from contextlib import suppress
from dataclasses import replace
from itertools import product

from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.envelope import open_record
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from strongroom.cluster.store.key_epochs import KEYRING_KEY
from strongroom.cluster.store.records.kinds import Kind
from tests.systems.machine.user import KEY

ENGINE_KEY_SIZE = 48
LARGEST_SEAL_FILE, LARGEST_RECORD = 8192, 1024


class Thief:
    """A simulated attacker who searches a manager's raw disk for keys, and decrypts secrets with
    them. The attacker keeps the keys from earlier searches, which models a disk that never
    overwrites deleted data.
    """

    def __init__(self, scratch):
        self._seal_file = scratch / "stolen-seal"
        self.unlock_keys, self.root_keys, self.keyrings = set(), set(), {}

    def decrypt_values(self, disk):
        """Search the raw disk image for keys and encrypted secrets. Return all secret values that
        the keys found so far can decrypt, joined by spaces.
        """
        with disk.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as raw:
            self.unlock_keys |= set(re.findall(KEY.encode(), b" ".join(carve(raw, b"SRUNLK", 99))))
            self._open_seal_files(raw)
            self._open_keyrings(raw)
            return b" ".join(self._open_values(raw))

    def _open_seal_files(self, raw):
        for piece in carve(raw, b"SRSEAL\0", LARGEST_SEAL_FILE):
            for content in list_prefixes(piece):
                if content.endswith(hashlib.sha256(content[:-32]).digest()):
                    self._seal_file.write_bytes(content)
                    for text in self.unlock_keys:
                        with suppress(ClusterError):
                            key = UnlockKey.parse(SecretBytes(text))
                            opened, _ = open_seal_file(self._seal_file, key)
                            self.root_keys.add(opened.root_key.reveal())
                            if opened.next_root_key:
                                self.root_keys.add(opened.next_root_key.reveal())

    def _open_keyrings(self, raw):
        for piece, root_key in product(carve(raw, KEYRING_KEY, LARGEST_RECORD), self.root_keys):
            for wrapped in list_prefixes(piece.removeprefix(KEYRING_KEY)):
                with suppress(ClusterError):
                    keyring = Keyring.unwrap(SecretBytes(root_key), wrapped)
                    # A thief tries every key, also those that a manager reserves for the audit log.
                    self.keyrings[wrapped] = replace(keyring, audit_only_below=0)

    def _open_values(self, raw):
        kind = Kind.SECRET_VALUE.value
        for keyring in self.keyrings.values():
            for piece in carve(raw, keyring.kind_prefix(kind), LARGEST_RECORD):
                name = piece[:ENGINE_KEY_SIZE]
                for sealed in list_prefixes(piece[ENGINE_KEY_SIZE:]):
                    with suppress(ClusterError):
                        yield open_record(
                            keyring, kind=kind, engine_key=name, sealed=sealed
                        ).plaintext


def carve(raw, start, size):
    """Find each occurrence of the bytes `start` in the disk image `raw`, and return the `size`
    bytes that begin there.
    """
    pieces, offset = set(), -1
    while (offset := raw.find(start, offset + 1)) >= 0:
        pieces.add(raw[offset : offset + size])
    return pieces


def list_prefixes(piece):
    """Return every prefix of the bytes `piece`. A record that is found on a raw disk has an unknown
    length, so callers try every possible length.
    """
    return [piece[:size] for size in range(1, len(piece) + 1)]
