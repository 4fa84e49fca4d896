"""The tests that every storage engine must pass, applied to raftos and etcd.

`conformance.py` runs them. All tests share three raftos nodes and one etcd member, but each test
starts with an empty store.
"""

import asyncio
import itertools
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest

from strongroom.cluster.engine.etcd import EtcdEngine
from strongroom.cluster.engine.interface import Delete
from strongroom.cluster.host.system import Entropy
from strongroom.lab.raftos.engine import TIMEOUT_S, NotExpressible, RaftosEngine
from strongroom.lab.raftos.etcd_cluster import etcd_cluster
from strongroom.lab.raftos.raftos_cluster import RaftosCluster, raftos_cluster
from strongroom.lab.raftos.tally import Places, Tally
from tests.harness.fakes.entropy import SeededEntropy
from tests.servers.engine.conformance import SMALL_QUOTA_BYTES, EngineConformance

_names = itertools.count()
_SWEEP = 100
_TRIES = 5
HEARTBEAT_S = 0.2
"""The heartbeat period, long enough that a busy machine does not cause an election."""


@pytest.fixture
def entropy() -> SeededEntropy:
    return SeededEntropy(1)


@pytest.fixture(scope="session")
def places(pytestconfig: pytest.Config) -> Places:
    plugins = pytestconfig.pluginmanager.get_plugins()
    return next(plugin.places for plugin in plugins if isinstance(plugin, Tally))


class Clusters:
    """Provides a working raftos cluster, and replaces it when a test has broken it.

    For example, a value that is too large can make all later writes fail.
    """

    def __init__(self, places: Places, stack: AsyncExitStack) -> None:
        self._places = places
        self._stack = stack
        self._current: RaftosCluster | None = None

    async def ensure_writable(self) -> RaftosCluster:
        """Return a cluster that has just acknowledged a write."""
        for number in itertools.count():
            if self._current is not None and await _accepts_write(self._current):
                return self._current
            directory = self._places.directory / f"raftos-{next(_names)}"
            self._current = await self._stack.enter_async_context(
                raftos_cluster(self._places.python, directory, 3, heartbeat_s=HEARTBEAT_S)
            )
            if number == _TRIES:
                pytest.fail("no nodes of raftos write")
        raise AssertionError


async def _accepts_write(cluster: RaftosCluster) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(TIMEOUT_S):
            await cluster.wait_until_stable()
        async with asyncio.timeout(TIMEOUT_S):
            await cluster.put("between", "value")
            return True
    return False


@pytest.fixture(scope="session")
async def clusters(places: Places) -> AsyncIterator[Clusters]:
    async with AsyncExitStack() as stack:
        yield Clusters(places, stack)


@pytest.fixture(scope="session")
async def etcd(places: Places) -> AsyncIterator[EtcdEngine]:
    async with etcd_cluster(places.etcd, places.directory / "etcd", 1) as cluster:
        await cluster.wait_until_stable()
        yield cluster.nodes["n1"]


class TestRaftos(EngineConformance):
    """Runs the conformance tests against the raftos adapter."""

    @pytest.fixture
    async def engine(self, clusters: Clusters) -> RaftosEngine:
        return RaftosEngine(await clusters.ensure_writable(), f"engine-{next(_names)}")

    @pytest.fixture
    async def small_engine(self) -> None:
        raise NotExpressible("a quota")


class TestEtcd(EngineConformance):
    """Runs the conformance tests against the product's etcd engine."""

    @pytest.fixture
    async def engine(self, etcd: EtcdEngine) -> EtcdEngine:
        while entries := (await etcd.list_page(b"", limit=_SWEEP)).entries:
            gone = [Delete(entry.key) for entry in entries]
            await etcd.transact(Entropy().token(16), [], gone)
        return etcd

    @pytest.fixture
    async def small_engine(self, places: Places) -> AsyncIterator[EtcdEngine]:
        small = etcd_cluster(
            places.etcd, Path(places.directory, "small"), 1, quota_bytes=SMALL_QUOTA_BYTES
        )
        async with small as cluster:
            await cluster.wait_until_stable()
            yield cluster.nodes["n1"]
