"""After a rotation of the root key, the old key decrypts nothing in the store."""

from contextlib import suppress
from pathlib import Path

import pytest

from strongroom.cluster.control.operations.keys import RootKey
from strongroom.cluster.engine.interface import Engine
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.errors import OpenFailed
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.envelope import open_record, peek
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.records.kinds import Kind
from tests.harness.fakes.clock import ManualClock
from tests.servers.manager.initialised_cluster import initialise_cluster
from tests.servers.manager.root_keys import Manager, advance_rotation
from tests.unit.backup.lab import BackupLab

LATER = b"CANARY-written-later"


async def decrypt_with_old_keys(engine: Engine, root_key: SecretBytes, keyring: Keyring) -> bytes:
    """Return all plaintext that an old root key and an old keyring can decrypt in the store."""
    wrapped = await load_wrapped_keyring(engine)
    assert wrapped is not None
    with suppress(OpenFailed):
        keyring = Keyring.unwrap(root_key, wrapped)
    opened = b""
    for kind in Kind:
        page = await engine.list_page(keyring.kind_prefix(kind.value))
        assert not page.more
        for entry in page.entries:
            epoch = peek(entry.value).epoch
            for key in keyring.epochs.values():
                guess = Keyring(keyring.index_key, {epoch: key}, epoch)
                with suppress(OpenFailed):
                    opened += open_record(
                        guess, kind=kind.value, engine_key=entry.key, sealed=entry.value
                    ).plaintext
    return opened


@pytest.mark.threat("T-98")
@pytest.mark.control("T-98", without="cluster/seal/keyring.py::Keyring.with_new_epoch")
async def test_old_root_key_decrypts_nothing_after_root_key_rotation(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A former admin may have kept the store's old encryption keys. After the rotation, those keys
    must decrypt no record in the store, whether it was written before or after the rotation.
    """

    async def attack(name: str) -> bytes:
        (tmp_path / name).mkdir()
        async with initialise_cluster(tmp_path / name, ManualClock(), seed) as founded:
            lab, engine = BackupLab(founded, tmp_path), founded.started.engine
            await lab.add_secret("old", b"CANARY-known")
            root_key, keyring = founded.store.root_key, founded.store.keyring
            assert b"CANARY-known" in await decrypt_with_old_keys(engine, root_key, keyring)
            await RootKey(founded.cases.requests).rotate(lab.context(), again=False)
            manager = Manager.open(
                founded.config.seal_file, founded.unlock_key, founded.store, founded.cases
            )
            await advance_rotation(manager)
            await lab.add_secret("new", LATER)
            return await decrypt_with_old_keys(engine, root_key, keyring)

    assert await attack("replaced") == b""
    with_new_epoch = Keyring.with_new_epoch

    def same_key(self: Keyring, entropy: Entropy) -> Keyring:
        fresh = with_new_epoch(self, entropy)
        old = self.epoch_key(self.current)
        return Keyring(fresh.index_key, {**fresh.epochs, fresh.current: old}, fresh.current)

    monkeypatch.setattr(Keyring, "with_new_epoch", same_key)
    assert LATER in await attack("same-epoch")
