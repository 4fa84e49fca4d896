"""Decrypts a manager's chain of encryption keys, as the manager does when it is unlocked.

    key_chain UNLOCK_KEY_FILE SEAL_FILE ETCD_SOCKET|SQLITE_FILE

The unlock key decrypts the root key, the root key decrypts the record key, and the record key
decrypts the secret values. The output contains the keys' ids, but never a key or a secret value.
The exit code is 0 if the current record key decrypted at least one secret value.
"""

import sys
from pathlib import Path

from strongroom.cluster.engine.etcd_channel import DATA
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.envelope import open_record
from strongroom.cluster.seal.keyring import Keyring, root_key_id
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from strongroom.cluster.store.records.kinds import Kind
from strongroom.lab.probes.engine_keys import KEYRING, list_records, read_engine


def main(unlock_key_file: str, seal_file: str, engine: str) -> int:
    """Decrypt the root key, record key and secret values in turn, and print the keys' ids."""
    unlock_key = UnlockKey.parse(SecretBytes(Path(unlock_key_file).read_bytes()))
    try:
        contents, _seal_key = open_seal_file(Path(seal_file), unlock_key)
    except PermissionDenied:
        sys.stdout.write(f"unlock key {unlock_key.half.id} does not open the seal file\n")
        return 1

    stored = read_engine(Path(engine))
    keyring = Keyring.unwrap(contents.root_key, dict(stored)[DATA + KEYRING])
    opened = [
        open_record(keyring, kind=Kind.SECRET_VALUE, engine_key=name, sealed=sealed).epoch
        for name, sealed in list_records(stored)
        if name.startswith(keyring.kind_prefix(Kind.SECRET_VALUE))
    ]
    values = opened.count(keyring.current)
    sys.stdout.write(
        f"unlock key {unlock_key.half.id} (yours) opens\n"
        f"  root key {root_key_id(contents.root_key)} (in the manager's seal file), which opens\n"
        f"    record key {keyring.current} (in the store), which opens {values} secret values\n"
    )
    return 0 if values else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
