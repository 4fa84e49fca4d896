"""After a restore, the backup's root and recovery keys cannot decrypt newly written data."""

import json
from dataclasses import replace

import pytest

from strongroom.cluster.backup.keys import RecoveryKey, UnlockKey
from strongroom.cluster.backup.reading import OpenBackup
from strongroom.cluster.control.operations.keys import UnlockKeys
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.control.rules.conversions.parked_rights import PARKED_KEYS_ID
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.manager.recovery import suspending
from strongroom.cluster.protocol.api.admin import RestoreRequest, UnlockRequest
from strongroom.cluster.protocol.errors import InvalidRequest, OpenFailed, PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.records.kinds import Kind
from tests.harness.components.old_records import lower_format, park_rights
from tests.servers.manager.lifecycles import run_manager
from tests.servers.manager.restoring import (
    KNOWN,
    VECTORS,
    build_request,
    config,
    create_backup,
    restore,
    upload_backup,
)
from tests.vectors.data_dirs import unpack_data_dir

__all__ = ["config"]

GIVE_ACCESS = {
    Kind.CLUSTER, Kind.MANAGER, Kind.NODE, Kind.OPERATOR, Kind.JOIN_TOKEN, Kind.RECOVERY_KEY,
    Kind.TEAM, Kind.SIGN_ON, Kind.SIGNING_KEY, Kind.IMAGE_SIGNATURE,
}  # fmt: skip
GIVE_NONE_ALONE = {
    Kind.AUTHORITY, Kind.NODE_STATUS, Kind.SECRET, Kind.SECRET_VALUE, Kind.CONFIG, Kind.SERVICE,
    Kind.TASK, Kind.TASK_STATUS, Kind.TASK_HISTORY, Kind.RECEIPT, Kind.DELIVERY, Kind.ROLLOUT,
    Kind.ROTATION, Kind.REQUEST, Kind.NAME, Kind.AUDIT_STREAM, Kind.AUDIT_CHECKPOINT,
    Kind.AUDIT_SUMMARY, Kind.ROOT_KEY, Kind.PROJECT, Kind.EXPOSED_VALUE, Kind.SIGNING_POLICY,
    Kind.DEPARTURE, Kind.FAILED_LOGINS, Kind.ROLLOUT_STEP, Kind.HOOK,
}  # fmt: skip


def test_every_type_of_store_record_is_classified_by_whether_it_grants_access():
    """Restoring a backup must not revive access that was withdrawn since. This test fails when a
    kind of store record is added, so that its author decides whether it grants access. If it does,
    the modules `waiting_rights` and `leftovers` must handle it.
    """
    assert set(Kind) == GIVE_ACCESS | GIVE_NONE_ALONE


@pytest.mark.threat("T-136")
@pytest.mark.control(
    "T-136", without="cluster/control/rules/rights/waiting_rights.py::suspend_rights"
)
async def test_old_recovery_key_does_not_open_backup_made_after_restore(
    config, tmp_path, monkeypatch
):
    key = RecoveryKey.parse(SecretBytes(KNOWN["recovery_key"].encode()))
    async with run_manager(config) as manager:
        await upload_backup(manager)
        rights = (await restore(manager, build_request()))["rights"]
        assert manager.serving().store.view.format == NEWEST_FORMAT
        assert [right["command"][:3] for right in rights] == [
            ["operator", "add", "ada"], ["operator", "add", "eve"], ["backup", "rights", "admit"],
        ]  # fmt: skip
        with pytest.raises(PermissionDenied):
            OpenBackup.open(await create_backup(manager, tmp_path / "new"), key)
    monkeypatch.setattr(
        "strongroom.cluster.control.rules.rights.waiting_rights.suspend_rights", lambda *_: []
    )
    (tmp_path / "other").mkdir(mode=0o700)
    async with run_manager(replace(config, data_dir=tmp_path / "other")) as manager:
        await upload_backup(manager)
        await restore(manager, build_request())
        assert OpenBackup.open(await create_backup(manager, tmp_path / "open"), key)


@pytest.mark.threat("T-136")
async def test_restoring_a_backup_in_the_oldest_store_format_replaces_the_root_key(
    config, tmp_path
):
    text = json.loads((VECTORS / "data_dir_v0_1_0.json").read_text())["unlock_key"]
    key = UnlockKey.parse(SecretBytes(text.encode()))
    unpack_data_dir("data_dir_v0_1_0", tmp_path / "old")
    async with run_manager(replace(config, data_dir=tmp_path / "old")) as manager:
        assert [step async for step in manager.unlock(UnlockRequest(unlock_key=text))]
        await lower_format(manager.serving().store, 1)
        backup = await create_backup(manager, tmp_path / "backup")
    async with run_manager(config) as manager:
        await upload_backup(manager, backup.read_bytes())
        await restore(manager, build_request(unlock_key=text))
        store = manager.serving().store
        assert store.view.format == NEWEST_FORMAT
        with pytest.raises(OpenFailed):
            Keyring.unwrap(
                OpenBackup.open(backup, key).root_key, await load_wrapped_keyring(store.engine)
            )
        assert OpenBackup.open(await create_backup(manager, tmp_path / "new"), key)


async def test_restore_with_new_cas_discards_unlock_keys_that_were_disabled_in_the_backup(
    config, tmp_path
):
    def with_new_authorities(unlock_key):
        fields = vars(build_request(unlock_key=unlock_key))
        return RestoreRequest(
            **fields | {"new_authorities": True, "old_unlock_key": KNOWN["unlock_key"]}
        )

    async with run_manager(config) as manager:
        parked = manager.new_unlock_key()
        await upload_backup(manager)
        await restore(manager, build_request())
        context = RequestContext(Principal(None, "root", Role.ADMIN), Entropy().id(), "")
        key = UnlockKey.parse(SecretBytes(parked.encode()))
        await UnlockKeys(manager.serving().cases.requests).add(context, "bob", key.for_cluster())
        store = manager.serving().store
        await suspending.suspend_and_list_rights(store, 1.0, store.cluster.unlock_keys[0])
        await park_rights(store)
        backup = await create_backup(manager, tmp_path / "backup")
    (tmp_path / "other").mkdir(mode=0o700)
    async with run_manager(replace(config, data_dir=tmp_path / "other")) as manager:
        await upload_backup(manager, backup.read_bytes())
        with pytest.raises(InvalidRequest, match="need a new unlock key"):
            await restore(manager, with_new_authorities(parked))
        await upload_backup(manager, backup.read_bytes())
        restored = await restore(manager, with_new_authorities(manager.new_unlock_key()))
        assert {right["kind"] for right in restored["rights"]} == {"operator"}
        assert PARKED_KEYS_ID not in manager.serving().store.view.names
