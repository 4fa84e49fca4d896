"""The interface for pausing a manager during a migration, a quorum recovery or a backup.

`Lifecycle` in `lifecycle.py` implements the interface, and also starts those operations.
"""

from typing import Protocol

from strongroom.cluster.config import Config
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.manager.storage.engine_start import StartedEngine
from strongroom.cluster.manager.timekeeping.clocks import ClusterClock
from strongroom.cluster.protocol.admin import State
from strongroom.cluster.seal.unlock import SealFileContents, SealKey


class PausableManager(Protocol):
    """A manager that can stop serving for a while. Follow each `pause` by `resume` or `give_up`."""

    config: Config
    clock: ClusterClock
    entropy: Entropy
    state: State

    def engine(self) -> StartedEngine:
        """Return the storage engine. Raises Locked or Unavailable if it is not running."""
        ...

    def require_intact(self) -> None:
        """Raise an error if the manager is not serving or a record failed its integrity check."""
        ...

    async def pause(self, state: State) -> tuple[SealFileContents, SealKey]:
        """Stop serving requests and enter `state`, but leave the storage engine running.

        The calling code becomes responsible for the engine. Returns the seal file's contents and
        the key that encrypts the file.
        """
        ...

    async def resume(
        self, contents: SealFileContents, seal_key: SealKey, started: StartedEngine, *, wait: bool
    ) -> None:
        """Serve requests again after `pause`, which returned `contents` and `seal_key`.

        `started` is the running storage engine to use from now on. If `wait` is true, return only
        when the manager is serving.
        """
        ...

    def give_up(self, failure: BaseException) -> None:
        """Make the manager process exit, because `failure` left it without a storage engine."""
        ...
