"""Prevents a failed `strongroom join` from leaving the cluster without a majority.

Only a voting etcd member can read the store. A joining manager is therefore promoted to a voter
before it knows whether it can serve. That is risky: in a cluster of two managers, every write needs
the newcomer's vote.

The promotion therefore continues even if the client disconnects or a signal arrives. If the join
fails afterwards, the new manager removes itself from etcd. If it is killed before it can do so,
restarting and unlocking it brings its vote back.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Final

import structlog

from strongroom.cluster.config import Config
from strongroom.cluster.host.tracebacks import describe_failure
from strongroom.cluster.manager.recovery.engine_change import Background
from strongroom.cluster.manager.storage.engine_start import StartedEngine
from strongroom.cluster.protocol.errors import ClusterError, Unavailable

STOP_TIMEOUT_S: Final = 30.0
"""How long a shutdown waits for this manager's join to finish or to be undone.

Undoing a join takes time, because etcd refuses to remove a member in the first few seconds.
"""
EXIT_TIMEOUT_S: Final = 15.0
PROMOTION_DELAY_S: Final = 0.5
"""The delay after a failed join before this manager checks whether it became an etcd voter.

The news of a promotion takes a moment to reach the local etcd.
"""

log = structlog.get_logger(__name__)


class JoinAttempt:
    """One run of `strongroom join` on the joining manager."""

    def __init__(self, config: Config, changing: asyncio.Lock) -> None:
        """Create the attempt. `changing` is the lock for changes of the manager's state."""
        self._config = config
        self.background = Background(changing)
        self.abandoned = asyncio.Event()
        """Set when the join is given up. The manager then stops asking to become an etcd voter."""
        self._promoting = asyncio.Lock()

    @contextlib.asynccontextmanager
    async def promoting(self, started: StartedEngine) -> AsyncIterator[None]:
        """Protect the `with` block, in which this manager becomes a voting member of etcd.

        A shutdown waits for the block to end. If the block fails when the manager is already a
        voter, the manager removes itself from etcd. `started` is the local etcd.
        """
        async with self._promoting:
            try:
                yield
            except Exception as error:
                log.warning("manager.join_failed", trace=describe_failure(error))
                if not await self._is_voter(started):
                    raise
                is_ours = isinstance(error, ClusterError)
                cause = str(error) if is_ours else "the join failed; see the manager's log"
                has_left = await self._leave(started)
                raise Unavailable(f"{cause}. {self._advise(has_left)}") from None

    async def stop(self) -> None:
        """Stop the join because the manager is shutting down.

        A manager that is being promoted to an etcd voter first gets time to finish or undo its
        join.
        """
        self.abandoned.set()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STOP_TIMEOUT_S), self._promoting:
                pass
        await self.background.stop()

    async def _is_voter(self, started: StartedEngine) -> bool:
        await asyncio.sleep(PROMOTION_DELAY_S)
        try:
            return self._config.peer_address in await started.voters()
        except Unavailable:
            return False

    async def _leave(self, started: StartedEngine) -> bool:
        """Remove this manager from the etcd cluster, and return whether removal was confirmed."""
        if started.etcd is None or started.member is None:
            return False
        membership = started.etcd.membership

        async def request_removal() -> None:
            with contextlib.suppress(ClusterError):
                for member in await membership.members():
                    if member.peer_address == self._config.peer_address:
                        await membership.remove_member(member.member_id)

        # A removed member exits, perhaps before it responds.
        request = asyncio.create_task(request_removal())
        exited = asyncio.create_task(started.member.removed.wait())
        try:
            await asyncio.wait({request, exited}, return_when=asyncio.FIRST_COMPLETED)
            await asyncio.wait({exited}, timeout=EXIT_TIMEOUT_S)
        finally:
            request.cancel()
            exited.cancel()
        return started.member.removed.is_set()

    def _advise(self, has_left: bool) -> str:
        if not has_left:
            return (
                "The cluster may need this manager's vote: correct the cause, then restart and "
                "unlock this manager; otherwise see docs/how-to/managers.md#a-manager-is-lost"
            )
        return (
            "The cluster continues without this manager: correct the cause, run `strongroom "
            f"manager rm {self._config.name}` as an admin, stop this manager, empty "
            f"{self._config.data_dir}, start it, and join with a new token"
        )
