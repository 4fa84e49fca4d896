"""Rotates the root key while the managers continue to serve requests.

Records are encrypted with the keys in the keyring, and the keyring is encrypted with the root key.
A rotation replaces both layers. The manager that runs the duties leads it through three steps:

- share: A new root key is generated, and every manager saves a copy. Then a new record key (a *key
  epoch*) is added to the keyring, and the keyring is encrypted with the new root key.
- reseal: All records are re-encrypted. Every manager deletes the old root key from its seal file.
- drop: The audit log is exported, and the old record keys are destroyed.

Removing an unlock key or a recovery key starts a rotation too, or starts a running one afresh. Such
a rotation leaves the audit log in place. Instead of the last step, it restricts the old record keys
to audit records.

All progress is saved in the store and the seal files, so a step can be repeated after a crash.

The new root key is passed through the store, which a thief with the old root key could read. Each
copy is therefore encrypted with the receiving manager's public key. The private key exists only in
that manager's memory. Source: ADR 0021.
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

import msgspec
import structlog

from strongroom.cluster.control.duties import reconcile_loop
from strongroom.cluster.control.operations import keys
from strongroom.cluster.control.policy import Action
from strongroom.cluster.control.rules.identity.root_key import is_root_key_owed
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.manager.keys.unlocking import SealFile
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.aead import KEY_SIZE, frame, hpke_keypair, hpke_open, hpke_seal
from strongroom.cluster.seal.keyring import root_key_id
from strongroom.cluster.store.key_epochs import reseal
from strongroom.cluster.store.records import cluster
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Replace, Require, Step, Write
from strongroom.cluster.store.view import Stored, View

log = structlog.get_logger(__name__)

_PURPOSE: Final = "strongroom root key 1"
_CONCERNED: Final = (Kind.CLUSTER, Kind.MANAGER)
RETRY_S: Final = 5.0
RECHECK_S: Final = 60.0
POLL_S: Final = 1.0


class RootKeyShares:
    """This manager's part in sharing a new root key among all managers during a rotation.

    It requests and saves its own copy of the key, called its share. Then it gives a copy to each
    manager that still lacks one.
    """

    def __init__(
        self, file: SealFile, store: SealedStore, manager_id: ManagerId, entropy: Entropy
    ) -> None:
        self.file = file
        self.store = store
        self.manager_id = manager_id
        self.entropy = entropy
        self._pair = hpke_keypair()
        self._changing = asyncio.Lock()

    async def run(self) -> None:
        """Take part in every rotation of the root key, until cancelled."""
        await reconcile_loop.ReconcileLoop(
            self.store.view, reconcile_loop.changes_of(*_CONCERNED), self._follow
        ).run()

    async def _follow(self) -> reconcile_loop.Pause:
        try:
            await self.exchange_keys()
        except (errors.ClusterError, OSError) as error:
            log.warning(
                "root_key.postponed", error=type(error).__name__, reason=_describe_error(error)
            )
            return reconcile_loop.Pause(RETRY_S)
        return reconcile_loop.Pause(RECHECK_S)

    async def exchange_keys(self) -> None:
        """Do whatever a root key rotation currently needs from this manager.

        - If the store already uses the new root key, make it the current key in the seal file.
        - If another manager has sent the new key, save it and confirm that it arrived.
        - If this manager lacks the new key, request it.
        - If this manager has the new key, send it to the managers that have requested it.
        """
        async with self._changing:
            root_key = self.store.root_key
            if self.file.contents.root_key != root_key:
                await self.file.change(lambda contents: contents.with_root_key(root_key))
                log.info("root_key.replaced")
            await self._receive()
            await self.store.update(self._report)
        await self.store.update(self._decide_sharing)

    async def make(self, commit: Callable[[str], Write]) -> None:
        """Generate the new root key for a rotation, save it in the seal file, and announce it.

        `commit` builds the store write for the announcement from the key's id. The method does
        nothing unless a rotation is in progress and this manager lacks its key.
        """
        async with self._changing:
            # The seal file's next key may already open the store, or others may count on it.
            await self.store.barrier()
            rotation = keys.rotation_of(self.store.view)
            if rotation is None or self.new_root_key(rotation) is not None:
                return
            root_key = SecretBytes(self.entropy.token(KEY_SIZE))
            unlock_keys = self.store.cluster.unlock_keys
            await self._save(root_key)
            # A key that was removed meanwhile opens the file that was just written.
            if self.store.cluster.unlock_keys == unlock_keys:
                await self.store.commit(commit(root_key_id(root_key)))

    def new_root_key(self, rotation: cluster.RootKeyRotation) -> SecretBytes | None:
        """Return the new root key of `rotation`, or None if this manager's seal file lacks it."""
        key = self.file.contents.next_root_key
        return key if key and root_key_id(key) == rotation.key_id else None

    async def _save(self, root_key: SecretBytes) -> None:
        # After a rotation that just ended, the key that opens the store may still be the next one.
        present = self.store.root_key
        # The file may not have followed a removal yet, and the removed key must never open this.
        halves = [keys.get_public_part(key) for key in self.store.cluster.unlock_keys]
        await self.file.change(
            lambda contents: replace(contents.with_root_key(present), next_root_key=root_key),
            halves,
        )
        self.store.expect_root_key(root_key)

    async def _receive(self) -> None:
        """Save the new root key in the seal file, once a peer has encrypted it for this manager."""
        rotation, stored = keys.rotation_of(self.store.view), self._own(self.store.view)
        share = None if stored is None else stored.record.root_key_share
        if rotation is None or share is None or not share.sealed:
            return
        if share.public_key != self._pair.public_key:
            return
        bound = _bound(self.manager_id, rotation)
        try:
            root_key = hpke_open(self._pair.private_key, _PURPOSE, bound, share.sealed)
        except errors.OpenFailed:
            # It was sealed before another key was made: ask again.
            self._pair = hpke_keypair()
            return
        await self._save(root_key)

    def _report(self, view: View) -> Write | None:
        """Return a store write in which this manager requests the new root key.

        Once the key has arrived, the write confirms that instead. When sharing is over, the write
        clears the confirmation. Returns None if the store is already up to date.
        """
        rotation, stored = keys.rotation_of(view), self._own(view)
        if stored is None:
            return None
        share, wanted = stored.record.root_key_share, None
        if rotation is not None and rotation.step is cluster.RootKeyStep.SHARE:
            if self.new_root_key(rotation) is not None:
                wanted = cluster.RootKeyShare(key_id=rotation.key_id)
            elif share is not None and share.public_key == self._pair.public_key:
                return None
            else:
                wanted = cluster.RootKeyShare(public_key=self._pair.public_key)
        return None if share == wanted else Write((_with_share(stored, wanted),))

    def _decide_sharing(self, view: View) -> Write | None:
        """Return a write that gives the new root key to each manager that requested it, or None.

        The root key is encrypted with each recipient's public key.
        """
        rotation = keys.rotation_of(view)
        root_key = None if rotation is None else self.new_root_key(rotation)
        if rotation is None or root_key is None:
            return None
        steps = []
        for stored in keys.managers_of(view):
            share = stored.record.root_key_share
            if stored.record.state is not cluster.ManagerState.ACTIVE or share is None:
                continue
            if share.public_key and not share.sealed:
                bound = _bound(stored.record.id, rotation)
                sealed = hpke_seal(share.public_key, _PURPOSE, bound, root_key)
                given = msgspec.structs.replace(share, sealed=sealed)
                steps.append(_with_share(stored, given))
        return Write(tuple(steps)) if steps else None

    def _own(self, view: View) -> Stored[cluster.ManagerRecord] | None:
        return view.managers.get(self.manager_id)


class RootKeyDuty:
    """The duty that carries out the steps of a root key rotation.

    Create a new instance each time this manager is elected to perform the duties.
    """

    def __init__(
        self,
        holder: reconcile_loop.DutyHolder,
        shares: RootKeyShares,
        drop_epochs: Callable[[], None],
    ) -> None:
        """Create the duty that rotates the root key.

        A rotation's last step destroys the old record keys (key epochs). That step is left to the
        audit log's duty. Calling `drop_epochs` asks that duty to begin.
        """
        self._holder = holder
        self._store, self._clock = holder.store, holder.clock
        self._shares = shares
        self._drop_epochs = drop_epochs
        self._dropping = ""
        """The id of the root key whose rotation has already called `drop_epochs`.

        It prevents a second call during the same rotation.
        """

    async def run(self) -> None:
        """Carry out root key rotations until cancelled.

        Raises Conflict if this manager is no longer elected to perform the duties.
        """
        await reconcile_loop.ReconcileLoop(
            self._store.view, reconcile_loop.changes_of(*_CONCERNED), self._reconcile
        ).run()

    async def _reconcile(self) -> reconcile_loop.Pause:
        try:
            return reconcile_loop.Pause(await self.round())
        except (errors.ClusterError, OSError) as error:
            if isinstance(error, errors.Conflict) and not isinstance(
                error, errors.StaleVersion | errors.AlreadyExists
            ):
                raise
            # Also for a record that fails its check: the other duties go on without this one.
            log.warning("root_key.again", error=type(error).__name__, reason=_describe_error(error))
            return reconcile_loop.Pause(RETRY_S)

    async def round(self) -> float:
        """Perform the next step of the root key rotation, if a step is possible.

        Returns the number of seconds to wait before the next call.
        """
        view = self._store.view
        rotation = keys.rotation_of(view)
        if rotation is None:
            return RECHECK_S
        match rotation.step:
            case cluster.RootKeyStep.SHARE if not self._has_new_key(rotation):
                await self._shares.make(self._build_new_key_write)
                return POLL_S
            case cluster.RootKeyStep.SHARE if keys.managers_without_new_key(view):
                return RETRY_S
            case cluster.RootKeyStep.SHARE:
                root_key = self._shares.new_root_key(rotation)
                if root_key is None:  # its seal file was replaced: it will ask again
                    return POLL_S
                await self._replace(rotation, root_key)
            case cluster.RootKeyStep.RESEAL:
                await self._reseal(rotation)
            case cluster.RootKeyStep.DROP if min(self._store.keyring.epochs) < rotation.epoch:
                self._ask_to_drop(rotation)
                return POLL_S
            case cluster.RootKeyStep.DROP:
                await self._commit(
                    rotation, self._cluster_with(None, root_key_at=self._clock.now_s())
                )
        return 0.0

    async def _reseal(self, rotation: cluster.RootKeyRotation) -> None:
        """Re-encrypt all records. Then begin the last step, or end a rotation that has none."""
        async for _ in reseal(self._store):
            pass
        view = self._store.view
        if keys.rotation_of(view) != rotation:  # a removal has started it afresh
            return
        if rotation.after_removal:
            now_s = self._clock.now_s()
            step = self._cluster_with(None, root_key_since=view.revision, root_key_at=now_s)
            keyring = replace(self._store.keyring, audit_only_below=rotation.epoch)
            await self._store.replace_keyring(
                keyring, write=self._write((step,), _describe_step(rotation))
            )
            log.info("root_key.step_done", step=rotation.step.value)
        else:
            dropping = msgspec.structs.replace(rotation, step=cluster.RootKeyStep.DROP)
            await self._commit(rotation, self._cluster_with(dropping, root_key_since=view.revision))

    def _has_new_key(self, rotation: cluster.RootKeyRotation) -> bool:
        """Return whether any running manager has the new root key of `rotation`."""
        alive = self._holder.alive()
        return any(
            keys.has_new_key(stored.record, rotation)
            for stored in keys.managers_of(self._store.view)
            if stored.record.id in alive
        )

    def _ask_to_drop(self, rotation: cluster.RootKeyRotation) -> None:
        """Ask the audit log's duty to destroy the old record keys (key epochs).

        The request is made only once per rotation. Repeating it would cut short that duty's backoff
        after a failure.
        """
        if self._dropping != rotation.key_id:
            self._dropping = rotation.key_id
            self._drop_epochs()

    def _build_new_key_write(self, key_id: str) -> Write:
        """Return the write that announces a newly generated root key to the other managers.

        It stores `key_id`, and marks this manager as having the key. The key itself is not
        included.
        """
        own = self._store.view.managers[self._shares.manager_id]
        is_owed = is_root_key_owed(self._store.cluster)
        steps = (
            self._cluster_with(cluster.RootKeyRotation(key_id=key_id, after_removal=is_owed)),
            _with_share(own, cluster.RootKeyShare(key_id=key_id)),
        )
        return self._write(steps, f"new root key {key_id}")

    async def _replace(self, rotation: cluster.RootKeyRotation, root_key: SecretBytes) -> None:
        """Add a key epoch to the keyring, and encrypt the keyring with the new `root_key`."""
        keyring = self._store.keyring.with_new_epoch(self._shares.entropy)
        old = self._store.root_key
        former = cluster.RootKeyRecord(
            id=root_key_id(old), key=old, replaced_at=self._clock.now_s()
        )
        resealing = msgspec.structs.replace(
            rotation, step=cluster.RootKeyStep.RESEAL, epoch=keyring.current
        )
        steps: tuple[Step, ...] = (
            self._cluster_with(resealing),
            Create(former),
            # A manager without the new root key could never open the store again.
            *(Require(manager) for manager in keys.managers_of(self._store.view)),
        )
        write = self._write(steps, _describe_step(rotation))
        await self._store.replace_keyring(keyring, write=write, root_key=root_key)
        log.info("root_key.step_done", step=rotation.step.value)

    async def _commit(self, rotation: cluster.RootKeyRotation, step: Replace) -> None:
        await self._store.commit(self._write((step,), _describe_step(rotation)))
        log.info("root_key.step_done", step=rotation.step.value)

    def _cluster_with(self, rotation: cluster.RootKeyRotation | None, **changed: float) -> Replace:
        stored = self._store.view.cluster[cluster.CLUSTER_ID]
        return Replace(
            stored, msgspec.structs.replace(stored.record, root_rotation=rotation, **changed)
        )

    def _write(self, steps: Iterable[Step], detail: str) -> Write:
        return self._holder.write(steps, Action.ROOT_KEY_STEP, keys.RESOURCE, detail)


def _describe_error(error: errors.ClusterError | OSError) -> str | None:
    return error.message if isinstance(error, errors.ClusterError) else error.strerror


def _describe_step(rotation: cluster.RootKeyRotation) -> str:
    return f"{rotation.step.value} is done"


def _bound(manager_id: str, rotation: cluster.RootKeyRotation) -> bytes:
    return frame(manager_id.encode(), rotation.key_id.encode())


def _with_share(
    stored: Stored[cluster.ManagerRecord], share: cluster.RootKeyShare | None
) -> Replace:
    return Replace(stored, msgspec.structs.replace(stored.record, root_key_share=share))
