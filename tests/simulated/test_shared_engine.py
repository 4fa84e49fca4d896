"""The simulated etcd passes the storage engines' conformance tests, except the quota test."""

from collections.abc import AsyncIterator

import pytest

from strongroom.cluster.engine.interface import Engine
from tests.harness.simulation.shared_engine import SharedStore
from tests.servers.engine.conformance import EngineConformance


class TestSharedEngine(EngineConformance):
    test_full_store_accepts_writes_again_after_recover_space = None  # type: ignore[assignment]  # it has no quota

    @pytest.fixture
    async def engine(self) -> AsyncIterator[Engine]:
        engine = SharedStore().start("m1", "m1:1")
        yield engine
        await engine.close()
