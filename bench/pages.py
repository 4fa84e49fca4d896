"""Measures the processor time of each page of `strongroom ui` in a large cluster.

The result covers the command and the managers, minus their idle usage. It depends less on the
machine's other work than the response time does, which is given as a note.
"""

import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from typing import Final

from bench.rows import MEDIAN, Row, percentile, print_progress
from bench.testbed import UID, VALUE_BYTES, Size, Testbed, read_processor_s
from strongroom.cluster.protocol.errors import OutcomeUnknown
from tests.harness.browser.web_page import serve_web_ui
from tests.harness.clusters.running import RunningCluster, running_cluster, wait_until
from tests.search.scale.filling import fill_store, format_secret_name
from tests.search.scale.fleet import SimulatedFleet

USED: Final = tuple(f"used-{number}" for number in range(5))
"""The names of the secrets that are delivered to every node. No other secret is delivered."""
SERVICE: Final = "everywhere"
TEAMS: Final = 10
OTHERS: Final = 60
REQUESTS: Final = 5
"""The number of requests per sample. One is too few, as processor time has steps of 10 ms."""
TIMEOUT_S: Final = 900.0


def measure_pages(size: Size) -> Iterator[Row]:
    """Measure every page of the web interface, and yield a row for the slowest page."""
    views = []
    for view in _measure_large_cluster(size):
        print_progress(view)
        views.append(view)
    slowest = max(views, key=lambda view: view.value)
    name = f"slowest view of the web page, {size.growth_secrets[-1]} secrets, {size.agents} nodes"
    costs = [view.value for view in views]
    yield Row.of(name, "CPU ms", costs, share=1.0, note=f"{slowest.name}; {slowest.note}")


def _measure_large_cluster(size: Size) -> Iterator[Row]:
    secrets, nodes = size.growth_secrets[-1], size.agents
    with running_cluster(engine="sqlite") as cluster:
        (manager,) = cluster.managers
        manager.stop()
        fill_store(manager, cluster.unlock_key, 0, secrets, 0, TEAMS)
        manager.start()
        with suppress(OutcomeUnknown):  # on a busy machine the request times out first
            manager.unlock(cluster.unlock_key)
        wait_until(lambda: manager.state() == "serving", "the manager serves", TIMEOUT_S)
        _add_other_objects(cluster)
        with SimulatedFleet.of(cluster) as agents:
            agents.start(nodes, TIMEOUT_S)
            for name in USED:
                cluster.create_secret(name, os.urandom(VALUE_BYTES))
            references = [{"source": name} for name in USED]
            draft = {"name": SERVICE, "uid": UID, "gid": UID, "global": True}
            cluster.ok("POST", "/v1/services", {**draft, "references": references})
            wait_until(
                lambda: agents.count_mounts() == nodes, "every node has its files", TIMEOUT_S
            )
            value = os.urandom(VALUE_BYTES)
            rollout = cluster.ok("POST", f"/v1/secrets/{USED[0]}/versions", value)["rollout"]
            wait_until(
                lambda: cluster.ok("GET", f"/v1/rollouts/{rollout}")["done"],
                "every node has the rotated secret",
                TIMEOUT_S,
            )
            with serve_web_ui(cluster) as (command, address):
                views = _list_views(secrets, agents.names, rollout)
                yield from _measure_views(Testbed(cluster, size), command.pid, address, views)


def _add_other_objects(cluster: RunningCluster) -> None:
    """Add more configs, services, operators and teams than fit on one page of the web UI."""
    for number in range(OTHERS):
        name, team = f"other-{number}", f"t{number % TEAMS}"
        cluster.ok("POST", f"/v1/configs?name={name}&label=team={team}", b"content")
        draft = {"name": name, "replicas": 0, "labels": {"team": team}}
        cluster.ok(
            "POST",
            "/v1/services",
            {**draft, "references": [{"source": format_secret_name(number)}]},
        )
        cluster.ok("POST", "/v1/operators", {"name": name, "role": "member"})
        rights = {"members": {name: "use"}, "grants": {f"team={team}": "use"}}
        cluster.ok("POST", "/v1/teams", {"name": name, **rights})


def _list_views(secrets: int, nodes: Sequence[str], rollout: str) -> dict[str, str]:
    """Return the URL path of each page to measure, keyed by a descriptive name."""
    return {
        "attention": "/",
        "live picture": "/picture",
        "secrets": "/secrets",
        "secrets, searched": "/secrets?name=t-0",
        "secrets, by label": "/secrets?label=team=t1",
        "secrets, sorted by change": "/secrets?sort=-changed",
        "secrets, sorted by expiry": "/secrets?sort=expires",
        "secrets, searched, by label and sorted": "/secrets?name=t-0&label=team&sort=-changed",
        "secrets, the last page": f"/secrets?from={secrets - 10}",
        "one secret": f"/secrets/{USED[0]}",
        "deliveries": "/deliveries",
        "deliveries, searched": "/deliveries?name=ed-4",
        "configs": "/configs",
        "one config": "/configs/other-0",
        "services": "/services",
        "services, searched, by label and sorted": "/services?name=er&label=team&sort=-changed",
        "one service": f"/services/{SERVICE}",
        "nodes": "/nodes",
        "nodes, searched": f"/nodes?name={nodes[-1]}",
        "one node": f"/nodes/{nodes[0]}",
        "rollouts": "/rollouts",
        "one rollout": f"/rollouts/{rollout}",
        "managers and keys": "/cluster",
        "teams": "/teams",
        "one team": "/teams/other-0",
        "operators": "/operators",
        "one operator": "/operators/other-0",
        "audit": "/audit",
        "audit, searched": "/audit?action=secret.rotate",
    }


@contextmanager
def open_browser(address: str) -> Iterator[Callable[[str], object]]:
    """Log in at the address that `strongroom ui` printed; yield a function that loads a page."""
    host, _, entry = address.removeprefix("http://").partition("/")
    with closing(HTTPConnection("127.0.0.1", int(host.rpartition(":")[2]))) as connection:

        def get(path: str, **headers: str) -> str:
            connection.request("GET", path, headers={"Host": host, **headers})
            response = connection.getresponse()
            assert response.status == 200, (path, response.status, response.read())
            response.read()
            return str(response.headers.get("set-cookie"))

        cookie = get(f"/{entry}").partition(";")[0]
        yield lambda path: get(path, Cookie=cookie)


def _measure_views(
    testbed: Testbed, pid: int, address: str, views: Mapping[str, str]
) -> Iterator[Row]:
    with open_browser(address) as get:
        for name, path in views.items():
            get(path)  # warm up, so that imports are not measured
            taken_ms: list[float] = []
            costs = []
            for _ in range(testbed.size.rounds):
                idle = _measure_idle_usage(testbed, pid)
                before, began = _read_processor_s(testbed, pid), time.perf_counter()
                for _ in range(REQUESTS):
                    started = time.perf_counter()
                    get(path)
                    taken_ms.append((time.perf_counter() - started) * 1_000)
                took_s = time.perf_counter() - began
                costs.append(
                    (_read_processor_s(testbed, pid) - before - idle * took_s) / REQUESTS * 1_000
                )
            note = f"answered in {percentile(taken_ms, MEDIAN):.0f} ms"
            yield Row.of(name, "CPU ms", costs, note=note)


def _read_processor_s(testbed: Testbed, pid: int) -> float:
    return testbed.read_processor_s() + read_processor_s(pid)


def _measure_idle_usage(testbed: Testbed, pid: int) -> float:
    """Return the processor seconds that the managers and process `pid` use in one idle second."""
    before = _read_processor_s(testbed, pid)
    time.sleep(1.0)
    return _read_processor_s(testbed, pid) - before
