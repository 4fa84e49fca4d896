"""Tests that saved samples of every store format can still be read.

Samples such as `*_v1.json` are never regenerated or deleted: a new format gets a new file.
"""

import json
from pathlib import Path

import msgspec
import pytest

from strongroom.cluster.backup.file import KeySlot
from strongroom.cluster.backup.keys import RecoveryKey, UnlockKey, open_root_key
from strongroom.cluster.backup.reading import OpenBackup, Verification
from strongroom.cluster.protocol.errors import AuditChainBroken, OpenFailed
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from strongroom.cluster.store.audit_chain import AUDIT_KIND
from strongroom.cluster.store.audit_export import ExportReader
from strongroom.cluster.store.records.audit import AuditChange
from strongroom.cluster.store.records.codec import decode, decode_audit, encode
from strongroom.cluster.store.records.deliveries import DeliveryRecord
from strongroom.cluster.store.records.kinds import Kind
from tests.vectors.data_dirs import LATER_S
from tests.vectors.stores import assert_intact, read_values, restore_backup, run_manager

HERE = Path(__file__).parent
BACKUPS = sorted(path.stem for path in HERE.glob("backup_v*.json"))


@pytest.mark.parametrize("key_name", ["unlock_key", "recovery_key"])
def test_saved_backups_in_format_1_still_decrypt(key_name: str) -> None:
    known = json.loads((HERE / "backup_v1.json").read_text())
    text = SecretBytes(known[key_name].encode())
    key = UnlockKey.parse(text) if key_name == "unlock_key" else RecoveryKey.parse(text)
    backup = OpenBackup.open(HERE / "backup_v1.bin", key)
    assert backup.cover.head.trust_domain == known["trust_domain"]
    verification = Verification(backup)
    list(verification.run())
    assert verification.records["secret-value"] == 4
    assert verification.audit_record_count == 15


def test_saved_backup_can_be_decrypted_with_its_unlock_key() -> None:
    known = json.loads((HERE / "backup_unlock_slot_v1.json").read_text())
    slot = KeySlot(known["key_id"], bytes.fromhex(known["sealed"]))
    key = UnlockKey.parse(SecretBytes(known["unlock_key"].encode()))
    root_key = open_root_key(key, [slot], bytes.fromhex(known["head"]))
    assert root_key == SecretBytes(bytes.fromhex(known["root_key"]))


def test_saved_incremental_backup_in_backup_format_2_still_decrypts() -> None:
    """Backups that users already have must stay readable. This test opens a checked-in incremental
    backup, which was made after one secret was removed and another was created.
    """
    known = json.loads((HERE / "backup_v2.json").read_text())
    key = RecoveryKey.parse(SecretBytes(known["recovery_key"].encode()))
    backup = OpenBackup.open(HERE / "backup_v2_whole.bin", key, HERE / "backup_v2.bin")
    verification = Verification(backup)
    list(verification.run())
    assert verification.records["secret-value"] == 4
    assert verification.audit_record_count == 17


@pytest.mark.parametrize(
    ("name", "store_format"),
    [
        ("backup_v0_3_0", 3),
        ("backup_v0_4_0", 4),
        ("backup_v0_5_0", 5),
        ("backup_v0_7_0", 6),
        ("backup_v0_8_0", 7),
        ("backup_v0_9_0", 8),
    ],
)
def test_sample_backups_from_store_format_3_onwards_still_decrypt(name: str, store_format: int):
    known = json.loads((HERE / f"{name}.json").read_text())
    key = RecoveryKey.parse(SecretBytes(known["recovery_key"].encode()))
    backup = OpenBackup.open(HERE / f"{name}_whole.bin", key, HERE / f"{name}.bin")
    list(Verification(backup).run())
    assert backup.keyring.format == store_format
    values = {
        decode(Kind.SECRET_VALUE, backup.open_entry(sealed).plaintext).value.reveal()
        for sealed in backup.entries()
        if sealed.kind == Kind.SECRET_VALUE
    }
    assert values == {b"first", b"second", b"later", b"listen = 8080\n"}


@pytest.mark.parametrize("name", BACKUPS)
def test_saved_records_that_contain_keys_reencode_to_identical_bytes(name: str) -> None:
    known = json.loads((HERE / f"{name}.json").read_text())
    key = RecoveryKey.parse(SecretBytes(known["recovery_key"].encode()))
    backup = OpenBackup.open(
        HERE / ("backup_v1.bin" if name == "backup_v1" else f"{name}_whole.bin"), key
    )
    kinds = {Kind.AUTHORITY, Kind.CLUSTER, Kind.RECOVERY_KEY, Kind.SECRET_VALUE}
    entries = [sealed for sealed in backup.entries() if sealed.kind in kinds]
    assert {sealed.kind for sealed in entries} == kinds
    for sealed in entries:
        stored = backup.open_entry(sealed).plaintext
        written = encode(decode(Kind(sealed.kind), stored))
        assert msgspec.msgpack.decode(written).items() <= msgspec.msgpack.decode(stored).items()
        # The first backups also have fields with default values, which are now left out.
        assert written == stored or name in {"backup_v1", "backup_v2"}, sealed.kind


def test_saved_audit_entries_in_store_format_8_keep_their_address_and_changes() -> None:
    known = json.loads((HERE / "backup_v0_9_0.json").read_text())
    key = RecoveryKey.parse(SecretBytes(known["recovery_key"].encode()))
    backup = OpenBackup.open(HERE / "backup_v0_9_0_whole.bin", key, HERE / "backup_v0_9_0.bin")
    (removal,) = (
        entry
        for sealed in backup.entries()
        if sealed.kind == AUDIT_KIND
        for entry in decode_audit(backup.open_entry(sealed).plaintext).entries
        if entry.action == "secret.remove"
    )
    assert removal.address == "192.0.2.1"
    assert removal.changes[0] == AuditChange("secret/token", "exists", "yes", "no")


@pytest.mark.parametrize("name", BACKUPS)
async def test_saved_backup_is_restored_with_the_newest_format(tmp_path: Path, name: str) -> None:
    known = json.loads((HERE / f"{name}.json").read_text())
    files = [path for path in (HERE / f"{name}_whole.bin", HERE / f"{name}.bin") if path.exists()]
    values = known["values"]
    if len(files) > 1:  # the increment removes one secret, and creates another
        values = {"db": values["db"], "new": [b"later".hex()]}
    async with run_manager(tmp_path, LATER_S) as manager:
        await restore_backup(manager, files, known["unlock_key"])
        store = manager.serving().store
        assert store.view.format == NEWEST_FORMAT
        assert read_values(store) == values
        assert {stored.record.keep for stored in store.view.secrets.values()} == {10}
        await assert_intact(store)


def test_saved_audit_exports_in_format_1_still_decrypt(tmp_path: Path) -> None:
    vector = json.loads((HERE / "audit_export_v1.json").read_text())
    path = tmp_path / "export.links"
    path.write_bytes(bytes.fromhex(vector["file"]))
    reader = ExportReader(path, SecretBytes(bytes.fromhex(vector["root_key"])))
    links = list(reader.read_records())
    assert [link.entries[0].resource for link in links] == vector["resources"]
    assert reader.checkpoint is not None
    assert reader.checkpoint.revision == vector["revision"]
    assert [head.digest.hex() for head in reader.checkpoint.heads] == [vector["digest_of_last"]]


def test_audit_export_does_not_decrypt_with_the_wrong_root_key(tmp_path: Path) -> None:
    vector = json.loads((HERE / "audit_export_v1.json").read_text())
    path = tmp_path / "export.links"
    path.write_bytes(bytes.fromhex(vector["file"]))
    with pytest.raises(AuditChainBroken):
        list(ExportReader(path, SecretBytes(bytes(32))).read_records())


def test_delivery_record_saved_in_store_format_2_still_decodes() -> None:
    known = json.loads((HERE / "delivery_record_v2.json").read_text())
    stored = bytes.fromhex(known["record"])
    record = decode(Kind.DELIVERY, stored)
    assert isinstance(record, DeliveryRecord)
    receipts = [record.receipt(place) for place in range(len(record.states))]
    assert msgspec.to_builtins(receipts) == known["receipts"]
    torn = msgspec.msgpack.decode(stored)
    torn["states"].pop()
    with pytest.raises(OpenFailed):
        decode(Kind.DELIVERY, msgspec.msgpack.encode(torn))
