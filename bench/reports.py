"""Measures how long a page or a report holds the event loop of a manager with many receipts.

The manager serves nothing else meanwhile, not even the renewal of its duties.
"""

import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from bench import targets
from bench.deliveries import AdminConnection
from bench.pages import TIMEOUT_S, open_browser
from bench.rows import Row, print_progress
from bench.testbed import UID, Size, Testbed
from strongroom.cluster.protocol.ids import (
    ManagerId,
    NodeId,
    SecretId,
    ServiceId,
    VersionNumber,
    format_id,
)
from strongroom.cluster.store.records import deliveries
from tests.harness.browser.web_page import serve_web_ui
from tests.harness.clusters.ageing import CHAINS, age_cluster, build_dropped_receipt
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import running_cluster
from tests.search.scale.fleet import SimulatedFleet


class History(NamedTuple):
    """The shape of a cluster's past: every node received every version of every secret."""

    secrets: int
    nodes: int
    versions: int


HISTORIES: Final = (History(5, 10, 2_000), History(50, 1, 2_000), History(1, 10, 10_000))
"""Each has 100,000 receipts: spread out, all of one node, and all of one secret."""
LISTED_VERSIONS: Final = 51
"""The number of versions that the record of an often rotated secret lists."""
SECRET: Final = "old-0"
SERVICE: Final = "everywhere"
EVICTION: Final = "node evict --rotate"
SETTLE_S: Final = 0.05
"""The time for the manager to log the stretch in which it sent its response."""


def measure_reports(size: Size) -> Iterator[Row]:
    """Yield each history's longest stretch in any page or report, and that in an eviction."""
    for history in HISTORIES:
        reports = {}
        for report in _measure_history(history, size):
            print_progress(report)
            reports[report.name] = report
        eviction = reports.pop(EVICTION)  # a change, which also ends the node's session
        slowest = max(reports.values(), key=lambda report: report.value)
        name = targets.LONGEST_STRETCH.format(history.secrets, history.nodes)
        stretches = [report.value for report in reports.values()]
        yield Row.of(name, "CPU ms", stretches, share=1.0, note=slowest.name)
        yield Row.of(f"{name}, in an eviction", "CPU ms", [eviction.value])


def _measure_history(history: History, size: Size) -> Iterator[Row]:
    with running_cluster(engine="sqlite") as cluster, SimulatedFleet.of(cluster) as agents:
        agents.start(history.nodes, TIMEOUT_S)
        agents.stop()
        (manager,), log = cluster.managers, cluster.base / "stretches"
        testbed = Testbed(cluster, size)
        names = [f"old-{number}" for number in range(history.secrets)]
        records = list(_build_history(testbed, names, history.versions))
        manager.argv[:1] = [sys.executable, "-m", "bench.timed_manager", str(log)]
        audited = build_dropped_receipt(("r" * 26, "removed"), 1, ("n" * 26, "gone"), time.time())
        age_cluster(cluster, [audited], CHAINS, records)
        references = [{"source": name} for name in names]
        draft = {"name": SERVICE, "uid": UID, "gid": UID, "global": True, "references": references}
        cluster.ok("POST", "/v1/services", draft)
        agents.start(history.nodes, TIMEOUT_S)
        os.kill(manager.pid, signal.SIGUSR1)
        yield from _measure_reports(testbed, agents.names[0], log)


def _build_history(
    testbed: Testbed, names: list[str], versions: int
) -> Iterator[deliveries.DeliveryRecord]:
    """Create the secrets `names`, and yield the records of their deliveries to every node."""
    nodes = tuple(
        deliveries.DeliveredNode(NodeId(node["id"]), node["name"])
        for node in testbed.cluster.ok("GET", "/v1/nodes")["nodes"]
    )
    ids = {name: _create_rotated_secret(testbed, name) for name in names}
    service_id, now_s = ServiceId(format_id(os.urandom(16))), time.time()
    for number in map(VersionNumber, range(1, versions + 1)):
        at = now_s - (versions - number + 1) * 600
        orphaned_at = at if number > LISTED_VERSIONS else None
        yield deliveries.DeliveryRecord(
            id=format_id(os.urandom(16)),
            service_id=service_id,
            service_name="former",
            issued_at=at,
            issued_by=ManagerId("m" * 26),
            versions=tuple(
                deliveries.DeliveredVersion(ids[name], number, name, orphaned_at=orphaned_at)
                for name in names
            ),
            nodes=nodes,
            states=(deliveries.DeliveryState(at + 1, at + 600),) * (len(nodes) * len(names)),
        )


def _create_rotated_secret(testbed: Testbed, name: str) -> SecretId:
    testbed.cluster.create_secret(name, os.urandom(8))
    with closing(AdminConnection(testbed, testbed.endpoints[0])) as operator:
        for _ in range(LISTED_VERSIONS - 1):
            operator.send("POST", f"/v1/secrets/{name}/versions", os.urandom(8))
            operator.read_bytes()
    return SecretId(testbed.cluster.ok("GET", f"/v1/secrets/{name}")["id"])


def _measure_reports(testbed: Testbed, node: str, log: Path) -> Iterator[Row]:
    shell = open_admin_shell(testbed.cluster)
    with serve_web_ui(testbed.cluster) as (_, address), open_browser(address) as get:
        for path in _list_pages(node):
            yield _measure_stretch(f"page {path}", partial(get, path), log)
    for path in ("/v1/deliveries", f"/v1/nodes/{node}/exposure", "/metrics"):
        yield _measure_stretch(f"GET {path}", partial(_fetch, testbed, path), log)
    for command in ("status", f"secret versions {SECRET}", f"secret where {SECRET}"):
        yield _measure_stretch(command, partial(shell.run, *command.split()), log)
    exposure = partial(shell.ok, "node", "exposure", node, "-q")
    yield _measure_stretch("node exposure", exposure, log)
    yield _measure_stretch(EVICTION, partial(shell.run, *EVICTION.split(), node), log)
    assert testbed.cluster.ok("GET", f"/v1/nodes/{node}/exposure?max_bytes=0")["evicted_at"]
    yield _measure_stretch("node exposure, evicted", exposure, log)


def _list_pages(node: str) -> list[str]:
    return [
        "/", "/picture", f"/picture?secret={SECRET}&not_given=1", "/secrets", f"/secrets/{SECRET}",
        "/deliveries", "/deliveries?at=2099-01-01T00:00", "/services", f"/services/{SERVICE}",
        "/nodes", f"/nodes/{node}", "/rollouts", "/cluster", "/audit",
    ]  # fmt: skip


def _fetch(testbed: Testbed, path: str) -> None:
    """Send a request without `max_bytes`, whose response is too large for the command."""
    with closing(AdminConnection(testbed, testbed.endpoints[0])) as operator:
        operator.send("GET", path)
        operator.read_bytes()


def _measure_stretch(name: str, request: Callable[[], object], log: Path) -> Row:
    log.write_text("")
    request()
    time.sleep(SETTLE_S)
    return Row.of(name, "CPU ms", [0.0, *map(float, log.read_text().split())], share=1.0)
