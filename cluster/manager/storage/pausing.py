"""The interface that pauses a manager while a migration, recovery or backup uses its engine.

`lifecycle.py` implements this, and starts that work.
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
        """Return the running engine. Raises Locked, Unavailable."""
        ...

    def require_intact(self) -> None:
        """Raise an error unless the manager serves and its records passed their checks."""
        ...

    async def pause(self, state: State) -> tuple[SealFileContents, SealKey]:
        """Stop serving and hand over the running engine, with the seal file's contents and key."""
        ...

    async def resume(
        self, contents: SealFileContents, seal_key: SealKey, started: StartedEngine, *, wait: bool
    ) -> None:
        """Serve from an engine. `wait`: return only once the manager serves."""
        ...

    def give_up(self, failure: BaseException) -> None:
        """End the process, because there is no engine to serve from."""
        ...
