"""Provides clusters of the previous release, of today's and of both, populated by `story.sh`."""

import contextlib
import functools
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from tests.harness.clusters.running import RunningCluster, empty_cluster
from tests.harness.release.releases import NEW, PREVIOUS, Release, ReleaseCluster
from tests.harness.release.story import LineResult, run_story
from tests.harness.release.third_party import CredentialServer

FilledCluster = tuple[ReleaseCluster, list[LineResult]]
ClusterFactory = Callable[..., FilledCluster]


@pytest.fixture(scope="session")
def filled_cluster(request: pytest.FixtureRequest) -> Iterator[ClusterFactory]:
    """A function that returns a cluster with sample data, and the results of its setup commands.

    Its arguments are the manager's release, the release of the CLI and agent, and the storage
    engine.

    Setup is mostly waiting, so the first call also starts the SQLite clusters that the other
    selected tests need, three at a time.
    """
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(3) as pool:

        @functools.cache
        def start(manager: Release, commands: Release, engine: str) -> Future[FilledCluster]:
            cluster = stack.enter_context(empty_cluster(engine))
            return pool.submit(_fill_cluster, cluster, manager, commands)

        def get(manager: Release, commands: Release, engine: str = "sqlite") -> FilledCluster:
            wanted = start(manager, commands, engine)
            for pair in _list_needed_pairs(request.session.items) if engine == "sqlite" else ():
                start(*pair, engine)
            return wanted.result()

        yield get
        pool.shutdown(cancel_futures=True)


def _list_needed_pairs(items: list[pytest.Item]) -> Iterator[tuple[Release, Release]]:
    """Yield the releases of the manager, and of the CLI and agent, that these tests ask for."""
    for item in items:
        params = item.callspec.params if hasattr(item, "callspec") else {}
        if "filled_cluster" in item.fixturenames:
            yield (
                params.get("manager", PREVIOUS),
                params.get("agent", params.get("commands", PREVIOUS)),
            )


def _fill_cluster(cluster: RunningCluster, manager: Release, commands: Release) -> FilledCluster:
    cluster.manager_flags = CredentialServer(cluster.base).install()
    # As in an upgrade, today's manager takes over the cluster that older commands have set up.
    founder = manager if commands is NEW else commands
    site = ReleaseCluster.initialise(cluster, founder, commands)
    site.add_agent(commands)
    if founder is not manager:
        site.restart(cluster.managers[0], manager)
    return site, run_story(site, only_changes=cluster.engine == "etcd")
