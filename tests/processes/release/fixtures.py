"""Provides a cluster of each release, populated by a script of that release's CLI commands."""

import contextlib
import functools
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from tests.harness.clusters.running import RunningCluster, empty_cluster
from tests.harness.release.releases import (
    NEW,
    OLDER,
    V1,
    V2,
    V3,
    V4,
    V5,
    V6,
    V7,
    V8,
    Release,
    ReleaseCluster,
)
from tests.harness.release.story import LineResult, run_stories
from tests.harness.release.third_party import CredentialServer

FilledCluster = tuple[ReleaseCluster, list[LineResult]]
ClusterFactory = Callable[..., FilledCluster]

_STORIES = {
    # manager, commands and agent, engine; in the order in which tests need them
    (NEW, V1, "sqlite"): (V1,),
    (V1, NEW, "sqlite"): (V1,),
    (NEW, V2, "sqlite"): (V1, V2),
    (V2, NEW, "sqlite"): (V1, V2),
    (NEW, V3, "sqlite"): (V1, V2, V3),
    (V3, NEW, "sqlite"): (V1, V2, V3),
    (NEW, V4, "sqlite"): (V1, V2, V3, V4),
    (V4, NEW, "sqlite"): (V1, V2, V3, V4),
    (NEW, V5, "sqlite"): (V1, V2, V3, V4, V5),
    (V5, NEW, "sqlite"): (V1, V2, V3, V4, V5),
    (NEW, V6, "sqlite"): (V1, V2, V3, V4, V5, V6),
    (V6, NEW, "sqlite"): (V1, V2, V3, V4, V5, V6),
    (NEW, V7, "sqlite"): (V1, V2, V3, V4, V5, V6, V7),
    (V7, NEW, "sqlite"): (V1, V2, V3, V4, V5, V6, V7),
    (NEW, V8, "sqlite"): (V1, V2, V3, V4, V5, V6, V7, V8),
    (V8, NEW, "sqlite"): (V1, V2, V3, V4, V5, V6, V7, V8),
    (V2, V2, "sqlite"): (V1, V2),
    (V3, V3, "sqlite"): (V1, V2, V3),
    (V4, V4, "sqlite"): (V1, V2, V3, V4),
    (V5, V5, "sqlite"): (V1, V2, V3, V4, V5),
    (V6, V6, "sqlite"): (V1, V2, V3, V4, V5, V6),
    (V7, V7, "sqlite"): (V1, V2, V3, V4, V5, V6, V7),
    (V8, V8, "sqlite"): (V1, V2, V3, V4, V5, V6, V7, V8),
    (NEW, NEW, "sqlite"): (V1, V2, V3, V4, V5, V6, V7, V8),
    (V1, V1, "sqlite"): (V1,),
    (V1, V1, "etcd"): (V1,),
    (V2, V2, "etcd"): (V2,),
    (V3, V3, "etcd"): (V2, V3),
    (V4, V4, "etcd"): (V2, V3, V4),
    (V5, V5, "etcd"): (V2, V3, V4, V5),
    (V6, V6, "etcd"): (V2, V3, V4, V5, V6),
    (V7, V7, "etcd"): (V2, V3, V4, V5, V6, V7),
    (V8, V8, "etcd"): (V2, V3, V4, V5, V6, V7, V8),
}


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark a test as `long` if it runs a release other than the newest."""
    if _get_releases(item) & OLDER:
        item.add_marker(pytest.mark.long)


def _get_releases(item: pytest.Item) -> set[Release]:
    values = item.callspec.params.values() if hasattr(item, "callspec") else ()
    return {value for value in values if isinstance(value, Release)}


def _is_needed(manager: Release, commands: Release, items: list[pytest.Item]) -> bool:
    """Return whether any test in `items` is likely to need a cluster with these two releases.

    `manager` is the release of the manager, and `commands` is the release of the CLI and agent.
    """
    return any(
        {manager, commands} <= _get_releases(item) | {NEW}
        and (manager is commands or "manager" in item.fixturenames)
        for item in items
        if "filled_cluster" in item.fixturenames
    )


@pytest.fixture(scope="session")
def filled_cluster(request: pytest.FixtureRequest) -> Iterator[ClusterFactory]:
    """A function that returns a cluster with sample data, and the results of its setup commands.

    Its arguments are the manager's release, the release of the CLI and agent, and the storage
    engine.

    Setup is mostly waiting, so the first call starts all clusters that the selected tests need on
    that engine, three at a time. With `pytest -k`, clusters start only on demand.
    """
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(3) as pool:

        @functools.cache
        def start(manager: Release, commands: Release, engine: str) -> Future[FilledCluster]:
            cluster = stack.enter_context(empty_cluster(engine))
            return pool.submit(_fill_cluster, cluster, manager, commands)

        def get(manager: Release, commands: Release, engine: str = "sqlite") -> FilledCluster:
            wanted = start(manager, commands, engine)
            for combination in () if request.config.option.keyword else _STORIES:
                if combination[2] == engine and _is_needed(*combination[:2], request.session.items):
                    start(*combination)
            return wanted.result()

        yield get
        pool.shutdown(cancel_futures=True)


def _fill_cluster(cluster: RunningCluster, manager: Release, commands: Release) -> FilledCluster:
    stories = _STORIES[manager, commands, cluster.engine]
    if V2 in stories:
        cluster.manager_flags = CredentialServer(cluster.base).install()
    # The commands of 0.2.0 and later meet today's manager during an upgrade, on their own format.
    founder = manager if commands in {V1, NEW} else commands
    site = ReleaseCluster.initialise(cluster, founder, commands)
    site.add_agent(commands)
    if founder is not manager:
        site.restart(cluster.managers[0], manager)
    return site, run_stories(site, *stories, only_changes=cluster.engine == "etcd")
