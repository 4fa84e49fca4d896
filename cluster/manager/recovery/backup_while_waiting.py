"""Creates a backup on a manager that is unlocked but still waiting for a quorum.

Without a quorum, etcd serves no reads. The manager therefore stops etcd briefly and copies its data
directory. A second etcd opens the copy as a single-member cluster, and the backup is read from
there.

The original data are unchanged, and the manager continues to wait. After a crash, the next startup
deletes the copy (`RecoveryDirectory.clean_up`).
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, aclosing, suppress
from dataclasses import dataclass
from typing import Final, NoReturn

from strongroom.cluster.backup.creating import Backups
from strongroom.cluster.backup.export_copies import ExportCopies
from strongroom.cluster.control.refusals import Refusals
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.manager.cancellation import finish_if_cancelled
from strongroom.cluster.manager.recovery.quorum_recovery import RecoveryDirectory, inspect_loss
from strongroom.cluster.manager.storage import engine_start
from strongroom.cluster.manager.storage.pausing import PausableManager
from strongroom.cluster.protocol.admin import State
from strongroom.cluster.protocol.errors import Conflict, IntegrityError, NoQuorum, Unavailable
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.seal.unlock import SealFileContents, SealKey
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.sealed_store import SealedStore

QUEUED_PARTS: Final = 4


@dataclass(frozen=True, slots=True)
class BackupWhileWaiting:
    """Creates one backup on a manager that is waiting for a quorum."""

    life: PausableManager
    lock: asyncio.Lock
    """The lock that serialises all changes of the manager's state."""

    async def create(self) -> AsyncGenerator[bytes]:
        """Return a generator of the backup's chunks, as soon as the first chunk is ready.

        Raises Locked if the manager is locked, Unavailable if the cluster has not lost its quorum,
        and Conflict if there is too little disk space.
        """
        parts = self._stream()
        await anext(parts)
        return parts

    async def _stream(self) -> AsyncGenerator[bytes]:
        """Yield b"" to signal that the backup is ready, then yield the backup's chunks.

        A separate asyncio task produces the chunks, so that cleanup runs even if the client
        disconnects.
        """
        queue: asyncio.Queue[bytes] = asyncio.Queue(QUEUED_PARTS)
        writing = asyncio.create_task(self._write(queue.put), name="backup-while-waiting")
        try:
            while not (writing.done() and queue.empty()):
                part = asyncio.create_task(queue.get())
                try:
                    await asyncio.wait({writing, part}, return_when=asyncio.FIRST_COMPLETED)
                finally:
                    part.cancel()
                if part.done():
                    yield part.result()
            writing.result()
        finally:
            writing.cancel()

    async def _write(self, send: Callable[[bytes], Awaitable[None]]) -> None:
        life, place = self.life, RecoveryDirectory(self.life.config)
        async with self.lock, AsyncExitStack() as stack:
            await self._require_waiting()
            await asyncio.to_thread(place.require_space, "the backup", 1)
            stack.push_async_callback(asyncio.to_thread, place.clean_up)
            contents, seal_key = await finish_if_cancelled(self._copy_member(place))
            store = await self._open_copy(place, contents, stack)
            requests = Requests(store, life.clock, Refusals(life.clock))
            exports = ExportCopies(
                requests=requests,
                directory=life.config.data_dir / "audit",
                manager_id=ManagerId(contents.manager_id),
                create_context=_refuse_connection,
            )
            parts = await Backups(requests, seal_key, life.entropy, exports).create_from_copy()
            await send(b"")
            async with aclosing(parts):
                async for part in parts:
                    await send(part)

    async def _require_waiting(self) -> None:
        with suppress(Conflict):  # a majority responds, or the engine is SQLite
            await inspect_loss(self.life.config, self.life.engine())
            if self.life.state is State.STARTING:
                return
        raise Unavailable(
            "this manager does not wait for a lost quorum; run the command again when it serves"
        )

    async def _copy_member(self, place: RecoveryDirectory) -> tuple[SealFileContents, SealKey]:
        """Copy etcd's data directory to `place.survivor`, stopping etcd during the copy.

        Afterwards the manager goes back to waiting for a quorum. Returns the seal file's contents
        and the key that encrypts that file.
        """
        life, old = self.life, self.life.engine()
        contents, seal_key = await life.pause(State.RECOVERING)
        failure = None
        try:
            await old.stop()
            try:
                await asyncio.to_thread(place.begin)
            except OSError:
                await asyncio.to_thread(place.clean_up)
                failure = Unavailable(f"the data cannot be copied in {life.config.engine_dir}")
            started = await engine_start.start_engine(
                life.config, "etcd", contents, life.clock, life.entropy
            )
            await life.resume(contents, seal_key, started, wait=False)
        except BaseException as fatal:
            life.give_up(fatal)
            raise
        if failure is not None:
            await asyncio.to_thread(place.require_space, "the backup", 1)
            raise failure
        return contents, seal_key

    async def _open_copy(
        self, place: RecoveryDirectory, contents: SealFileContents, stack: AsyncExitStack
    ) -> SealedStore:
        life = self.life
        copy = await engine_start.start_private(
            life.config,
            place.survivor.name,
            life.clock,
            life.entropy,
            cluster_token=f"{contents.cluster_id}.{life.entropy.id()}",
            alone=True,
        )
        stack.push_async_callback(copy.stop)
        await engine_start.wait_for_engine(copy, engine_start.OPEN_S)
        wrapped = await load_wrapped_keyring(copy.engine)
        if wrapped is None:
            raise IntegrityError("this manager's store is empty; back up another manager")
        keyring, contents = engine_start.open_keyring(contents, wrapped)
        store = await SealedStore.open(
            copy.engine,
            keyring,
            root_key=contents.root_key,
            manager_id=ManagerId(contents.manager_id),
            boot=life.entropy.id(),
            clock=life.clock,
            entropy=life.entropy,
        )
        stack.push_async_callback(store.close)
        return store


def _refuse_connection() -> NoReturn:
    raise NoQuorum
