"""A wrapper that times a storage engine's transactions and barriers."""

from collections.abc import Sequence
from typing import cast

from strongroom.cluster.engine.interface import (
    Committed,
    Compare,
    CompareFailed,
    Engine,
    Operation,
    Outcome,
    OutcomeUnknown,
)
from strongroom.cluster.features.metrics.counters import Metrics
from strongroom.cluster.host.system import Clock


def measured(engine: Engine, metrics: Metrics, clock: Clock) -> Engine:
    """Wrap a storage engine so that its transactions and barriers are timed."""
    return cast("Engine", _Measured(engine, metrics, clock))


class _Measured:
    """Times `transact` and `barrier`, and forwards other calls to the wrapped engine."""

    def __init__(self, engine: Engine, metrics: Metrics, clock: Clock) -> None:
        self._engine = engine
        self._metrics = metrics
        self._clock = clock

    def __getattr__(self, name: str) -> object:
        return getattr(self._engine, name)

    async def transact(
        self, request_id: bytes, compares: Sequence[Compare], operations: Sequence[Operation]
    ) -> Outcome:
        """Run a transaction, and record its duration and outcome."""
        started_s = self._clock.monotonic_s()
        outcome = "failed"
        try:
            result = await self._engine.transact(request_id, compares, operations)
            outcome = _NAMES[type(result)]
        finally:
            took_s = self._clock.monotonic_s() - started_s
            self._metrics.transaction(outcome, len(operations), took_s)
        return result

    async def barrier(self) -> int:
        """Call the wrapped engine's `barrier`, and record the call's duration and outcome."""
        started_s = self._clock.monotonic_s()
        outcome = "failed"
        try:
            revision = await self._engine.barrier()
            outcome = "done"
        finally:
            self._metrics.barrier(outcome, self._clock.monotonic_s() - started_s)
        return revision

    async def close(self) -> None:
        """Do nothing: the code that opened the engine closes it."""


_NAMES = {Committed: "committed", CompareFailed: "refused", OutcomeUnknown: "unknown"}
