"""Removing an unlock or recovery key replaces the root key, and leaves the audit log in place."""

from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass, field, replace

import pytest
from msgspec.structs import replace as replace_fields

from strongroom.cluster.backup.reading import read_cover
from strongroom.cluster.control.operations import keys
from strongroom.cluster.control.operations.keys import UnlockKeys
from strongroom.cluster.control.operations.waiting_rights import WaitingRights
from strongroom.cluster.control.rules.rights.waiting_rights import suspend_rights
from strongroom.cluster.manager.keys.unlocking import UnlockKeyFollower
from strongroom.cluster.manager.storage.upgrading import upgrade_store
from strongroom.cluster.protocol.errors import OpenFailed, PermissionDenied
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from strongroom.cluster.seal import unlock
from strongroom.cluster.seal.envelope import open_record, seal_record
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.store.audit_chain import read_chain
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.start_check import check_against_chains, checkpoint_of
from strongroom.cluster.store.steps import Replace, Write
from tests.harness.components.old_records import lower_format
from tests.harness.fakes.clock import ManualClock
from tests.servers.manager.initialised_cluster import initialise_cluster
from tests.servers.manager.root_keys import Manager, advance_rotation
from tests.unit.backup.lab import BackupLab, verify_backup


@dataclass
class Site:
    """A cluster of one manager, on whose disk every earlier seal file survives."""

    lab: BackupLab
    manager: Manager
    seal_files: list[bytes] = field(default_factory=list)

    @property
    def store(self):
        return self.manager.store

    @property
    def unlock_keys(self):
        return UnlockKeys(self.manager.cases.requests)

    async def add_key(self, name):
        key = unlock.UnlockKey.generate(self.lab.founded.entropy)
        await self.unlock_keys.add(self.lab.context(), name, key.for_cluster())
        file, own = self.manager.shares.file, self.manager.cases.manager_id
        await UnlockKeyFollower(file, self.store, own).sync_keys()
        return key

    async def remove_key(self, name):
        await self.unlock_keys.remove(self.lab.context(), name)

    async def is_opened_by(self, key):
        """Return whether `key` and any earlier seal file open the store's present keyring."""
        wrapped = await load_wrapped_keyring(self.store.engine)
        path = self.lab.directory / "stolen-seal"
        for content in self.seal_files:
            path.write_bytes(content)
            with suppress(PermissionDenied):
                contents, _ = unlock.open_seal_file(path, key)
                for root_key in filter(None, (contents.root_key, contents.next_root_key)):
                    with suppress(OpenFailed):
                        Keyring.unwrap(root_key, wrapped)
                        return True
        return False

    async def list_actions(self):
        """Return the actions in the part of the audit log that `audit query` searches."""
        return [
            entry.action
            for stream in self.store.view.audit_streams
            async for record in read_chain(self.store.engine, self.store.keyring, stream)
            for entry in record.entries
        ]


@pytest.fixture
async def site(tmp_path, seed, monkeypatch) -> AsyncIterator[Site]:
    async with initialise_cluster(tmp_path, ManualClock(), seed) as cluster:
        seal = cluster.config.seal_file
        manager = Manager.open(seal, cluster.unlock_key, cluster.store, cluster.cases)
        site = Site(BackupLab(cluster, tmp_path), manager)
        rewrite = unlock.rewrite_seal_file

        def rewrite_and_copy(*arguments):
            rewrite(*arguments)
            site.seal_files.append(seal.read_bytes())

        monkeypatch.setattr(unlock, "rewrite_seal_file", rewrite_and_copy)
        await site.lab.add_secret("db")
        yield site


async def remove(site):
    await site.remove_key("bob")


async def rotate(site):
    new = unlock.UnlockKey.generate(site.lab.founded.entropy)
    await site.unlock_keys.rotate(site.lab.context(), "bob", new.for_cluster())


async def suspend_keys(site):
    """Suspend all keys but the first, and retain the root key."""
    steps = suspend_rights(site.store.view, 0.0, site.store.cluster.unlock_keys[0])
    await site.store.commit(Write(tuple(steps)))


async def discard(site, right="unlock-key/bob"):
    await suspend_keys(site)
    rights = WaitingRights(site.manager.cases.requests)
    await rights.decide(site.lab.context(), right, admits=False)


async def supersede(site):
    await suspend_keys(site)
    await site.add_key("bob")


@pytest.mark.threat("T-98")
@pytest.mark.parametrize("withdraw", [remove, rotate, discard, supersede])
async def test_withdrawn_unlock_key_and_old_seal_file_do_not_open_the_later_store(site, withdraw):
    bob = await site.add_key("bob")
    assert site.store.cluster.root_rotation is None
    assert await site.is_opened_by(bob)
    await withdraw(site)
    await advance_rotation(site.manager)
    assert site.store.cluster.root_rotation is None
    assert not await site.is_opened_by(bob)


@pytest.mark.control(
    "T-98", without="cluster/control/rules/identity/root_key.py::with_new_rotation"
)
async def test_old_seal_file_would_open_the_later_store_if_a_removal_started_no_rotation(
    site, monkeypatch
):
    async def opens_after_removal(name):
        old = await site.add_key(name)
        await site.remove_key(name)
        await advance_rotation(site.manager)
        return await site.is_opened_by(old)

    assert not await opens_after_removal("ann")
    monkeypatch.setattr(keys, "with_new_rotation", lambda _view, cluster, **_: cluster)
    assert await opens_after_removal("bob")


@pytest.mark.parametrize("waits", [False, True])
async def test_removed_recovery_key_opens_its_old_backup_but_not_the_root_key_in_use(site, waits):
    key = await site.lab.add_recovery_key()
    backup, old = await site.lab.create(), site.store.root_key
    (key_id,) = site.store.view.recovery_keys
    if waits:
        await discard(site, f"recovery-key/{key_id}")
    else:
        await site.lab.recovery_keys.remove(site.lab.context(), key_id)
    await advance_rotation(site.manager)
    assert site.store.root_key != old
    assert verify_backup(backup, key).records["secret"] == 1


@pytest.mark.threat("T-98")
@pytest.mark.parametrize("steps", range(5))
@pytest.mark.parametrize("is_requested", [False, True])
async def test_key_that_is_removed_at_any_step_of_a_rotation_does_not_open_the_later_store(
    site, steps, is_requested
):
    await site.add_key("bob")
    carol = await site.add_key("carol")
    whole = await site.lab.create("whole.backup")
    if is_requested:
        await site.manager.cases.root_key.rotate(site.lab.context(), again=False)
    else:
        await site.remove_key("bob")
    for _ in range(steps):
        await site.manager.duty.round()
        await site.manager.shares.exchange_keys()
    await site.remove_key("carol")
    meanwhile = await site.lab.create_increment(whole, "meanwhile.backup")
    files = (whole, meanwhile) if read_cover(meanwhile).head.base else (meanwhile,)
    verify_backup(files[0], site.lab.founded.unlock_key, *files[1:])
    await advance_rotation(site.manager)
    assert site.store.cluster.root_rotation is None
    assert not await site.is_opened_by(carol)
    assert checkpoint_of(site.store) is None


async def test_key_that_is_removed_while_the_new_root_key_is_saved_does_not_open_it(
    site, monkeypatch
):
    await site.add_key("bob")
    carol = await site.add_key("carol")
    await site.remove_key("bob")
    change = site.manager.shares.file.change

    async def change_slowly(*arguments):
        await change(*arguments)
        await site.remove_key("carol")

    with monkeypatch.context() as patch:
        patch.setattr(site.manager.shares.file, "change", change_slowly)
        await site.manager.duty.round()
    await advance_rotation(site.manager)
    assert not await site.is_opened_by(carol)


async def test_audit_log_stays_in_the_store_until_an_operator_rotates_the_record_key(site):
    for name in ("bob", "carol"):
        await site.add_key(name)
        await site.remove_key(name)
        await advance_rotation(site.manager)
    assert (await site.list_actions()).count("unlock-key.remove") == 2
    assert await check_against_chains(site.store)
    assert verify_backup(await site.lab.create(), site.lab.founded.unlock_key).checkpoint is None

    await site.manager.cases.keys.rotate(site.lab.context())
    await site.manager.audit.look()
    assert not site.store.old_key_epochs
    await site.add_key("dave")
    await site.remove_key("dave")
    await advance_rotation(site.manager)
    archives = await site.manager.archives.verify()
    assert (archives["whole"], len(archives["archives"])) == (True, 1)


@pytest.mark.threat("T-98")
async def test_record_key_that_remains_for_the_audit_log_cannot_forge_another_record(site):
    place = {"kind": "operator", "engine_key": site.store.engine_key("operator", "eve")}
    forged = seal_record(
        site.store.keyring, **place, generation=1, plaintext=b"", entropy=site.lab.founded.entropy
    )
    open_record(site.store.keyring, **place, sealed=forged)
    await site.add_key("bob")
    await site.remove_key("bob")
    await advance_rotation(site.manager)
    stored = Keyring.unwrap(site.store.root_key, await load_wrapped_keyring(site.store.engine))
    open_record(replace(stored, audit_only_below=0), **place, sealed=forged)
    with pytest.raises(OpenFailed):
        open_record(stored, **place, sealed=forged)


async def test_increment_after_a_removal_is_a_full_backup_which_the_next_one_continues(site):
    first = site.lab.founded.unlock_key
    await site.add_key("bob")
    old = await site.lab.create("old.backup")
    await site.remove_key("bob")
    await advance_rotation(site.manager)
    whole = await site.lab.create_increment(old, "whole.backup")
    await site.lab.add_secret("later")
    increment = await site.lab.create_increment(whole, "increment.backup")
    assert verify_backup(whole, first, increment).records["secret"] == 2
    assert verify_backup(old, first).records["secret"] == 1


# --- a store of an earlier release ---


async def upgrade(site, *, is_fresh=False):
    """Upgrade a store whose release started no rotation at a removal. Return if that starts one."""
    stored = site.store.view.cluster[CLUSTER_ID]
    earlier = replace_fields(stored.record, root_rotation=None, root_key_fresh=is_fresh)
    await site.store.commit(Write((Replace(stored, earlier),)))
    await lower_format(site.store, NEWEST_FORMAT - 1)
    await upgrade_store(site.store, "m1", 0.0)
    return site.store.cluster.root_rotation is not None


@pytest.mark.parametrize("withdraw", [remove, rotate, discard])
async def test_upgrade_replaces_a_root_key_that_a_key_removed_earlier_opens(site, withdraw):
    bob = await site.add_key("bob")
    await withdraw(site)
    assert await upgrade(site)
    await advance_rotation(site.manager)
    assert not await site.is_opened_by(bob)
    assert "unlock-key.add" in await site.list_actions()
    await upgrade_store(site.store, "m1", 0.0)
    assert site.store.cluster.root_rotation is None


async def test_upgrade_retains_the_root_key_only_if_the_whole_audit_log_shows_no_removal(site):
    await site.add_key("bob")
    assert not await upgrade(site)
    await site.lab.trim_audit()
    assert await upgrade(site)


async def test_upgrade_retains_a_root_key_that_was_replaced_after_the_last_removal(site):
    await site.add_key("bob")
    await site.remove_key("bob")
    assert not await upgrade(site, is_fresh=True)
