"""A flooded manager keeps serving agents and operators, and counts the refused connections.

The manager has the usual limit of 1,024 file descriptors, and the tests try more connections than
that. During each flood, a rotation must reach the node and an operator must get a response.
Afterwards, the manager must close the flood's connections.
"""

import contextlib
import json
import resource
import socket
import ssl
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.harness.clusters.running import (
    ManagerProcess,
    RunningCluster,
    running_cluster,
    wait_until,
)
from tests.harness.security.attacker import (
    build_anonymous_credential,
    connect_tls,
    count_open_files,
    join_node,
)

pytestmark = pytest.mark.threat("T-46")

DESCRIPTORS: Final = 1024
SILENT: Final = 2_000
SLOW: Final = 600
HANDSHAKES: Final = 1_500
JOINS: Final = 600
ADDRESSES: Final = 24


@pytest.fixture(scope="module", autouse=True)
def descriptors() -> Iterator[None]:
    """Raise this process's file descriptor limit, so that tests can open very many connections."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    with running_cluster(agents=1) as cluster:
        limit = (DESCRIPTORS, DESCRIPTORS)
        resource.prlimit(cluster.managers[0].pid, resource.RLIMIT_NOFILE, limit)
        cluster.create_secret("held", b"value-0")
        cluster.create_service("red", 20_003, "held")
        yield cluster
        assert "request.failed" not in cluster.managers[0].text()
        assert "link.opened" in cluster.agents[0].text()


def assert_still_serving(cluster: RunningCluster) -> None:
    """Assert that the manager still delivers a rotated secret and responds to a status request.

    The agent must receive the secret without having to reconnect.
    """
    sessions = cluster.agents[0].text().count("link.opened")
    number = cluster.rotate("held", b"new")
    value = b"value-%d" % number
    cluster.rotate("held", value)
    assert cluster.agents[0].read("red", "held") == value
    assert cluster.call("GET", "/v1/status").status == 200
    assert cluster.agents[0].text().count("link.opened") == sessions, "the agent lost its session"


def wait_until_descriptors_closed(cluster: RunningCluster, before: int) -> None:
    """Wait until the manager has at most ten more open file descriptors than `before`."""
    pid = cluster.managers[0].pid
    wait_until(
        lambda: count_open_files(pid) <= before + 10, "the manager closed what the flood opened"
    )


def count_logged_refusals(manager: ManagerProcess) -> int:
    """Return the number of refused connections that the manager has logged."""
    events = [
        json.loads(line) for line in manager.text().splitlines() if "connections.refused" in line
    ]
    return sum(int(event["count"]) for event in events)


def fetch_refusal_counts(cluster: RunningCluster, listener: str) -> Counter[str]:
    """Return how many requests or connections a manager's `listener` has refused, per reason.

    The numbers come from the metric `strongroom_refused_total`.
    """
    text = cluster.call("GET", "/metrics").body["value"].decode()
    return Counter(
        {
            sample.labels["reason"]: int(sample.value)
            for family in text_string_to_metric_families(text)
            for sample in family.samples
            if sample.name == "strongroom_refused_total" and sample.labels["listener"] == listener
        }
    )


def open_connections(port: int, count: int, addresses: int) -> Iterator[socket.socket]:
    """Start `count` connections to `port`, and yield each socket without waiting for it to connect.

    To imitate several clients, the connections come from `addresses` different loopback addresses.
    """
    for number in range(count):
        connection = socket.socket()
        connection.setblocking(False)
        connection.bind((f"127.0.3.{number % addresses + 1}", 0))
        with contextlib.suppress(BlockingIOError):
            connection.connect(("127.0.0.1", port))
        yield connection


@pytest.mark.parametrize(("listener", "addresses"), [("api", 1), ("join", ADDRESSES)])
def test_manager_serves_during_a_flood_of_idle_connections(
    cluster: RunningCluster, listener: str, addresses: int
) -> None:
    manager = cluster.managers[0]
    port = manager.api_port if listener == "api" else manager.join_port
    before, logged = count_open_files(manager.pid), count_logged_refusals(manager)
    counts = fetch_refusal_counts(cluster, listener)
    with contextlib.ExitStack() as stack:
        for connection in open_connections(port, SILENT, addresses):
            stack.enter_context(connection)
        assert_still_serving(cluster)
        assert count_open_files(manager.pid) < DESCRIPTORS - 200
        # Keep the sockets open until the flood has reached the listener, however slowly.
        wait_until(
            lambda: (fetch_refusal_counts(cluster, listener) - counts)["crowd"] > SILENT // 4,
            "the listener refuses the excess connections",
        )
    wait_until_descriptors_closed(cluster, before)
    wait_until(lambda: count_logged_refusals(manager) > logged, "what was refused is told")
    more = fetch_refusal_counts(cluster, listener) - counts
    # An accepted connection that the client closes counts as a failed handshake.
    assert more["crowd"] + more["handshake"] <= SILENT + 10, more


def test_manager_serves_during_a_flood_of_unfinished_requests(cluster: RunningCluster) -> None:
    manager = cluster.managers[0]
    before, counts = count_open_files(manager.pid), fetch_refusal_counts(cluster, "join")
    context = build_anonymous_credential(cluster).context()
    with contextlib.ExitStack() as stack:
        held = 0
        for number in range(SLOW):
            with contextlib.suppress(OSError):
                source = f"127.0.4.{number % ADDRESSES + 1}"
                connection = stack.enter_context(connect_tls(manager.join, context, source))
                connection.sendall(b"POST /v1/join HTTP/1.1\r\nhost: x\r\nx-slow: ")
                held += 1
            if number % 300 == 0:
                assert_still_serving(cluster)
        assert held > 100, "the flood was none"
        assert_still_serving(cluster)
        assert count_open_files(manager.pid) < DESCRIPTORS - 200
    wait_until_descriptors_closed(cluster, before)
    more = fetch_refusal_counts(cluster, "join") - counts
    assert more["connections"] + more["slow"] > 50, more


def flood_in_background(
    work: Callable[[int], None], count: int, threads: int = 4
) -> Iterator[None]:
    """Call `work` up to `count` times in background threads, while the caller's block runs."""
    ended = threading.Event()

    def run(first: int) -> None:
        for number in range(first, count, threads):
            if ended.is_set():
                return
            with contextlib.suppress(OSError):
                work(number)

    running = [threading.Thread(target=run, args=(first,)) for first in range(threads)]
    for thread in running:
        thread.start()
    try:
        yield
    finally:
        ended.set()
        for thread in running:
            thread.join()


def test_manager_serves_during_a_flood_of_anonymous_tls_handshakes(cluster: RunningCluster) -> None:
    manager = cluster.managers[0]
    before, counts = count_open_files(manager.pid), fetch_refusal_counts(cluster, "api")
    context = build_anonymous_credential(cluster).context()
    done: list[int] = []

    def complete_handshake(number: int) -> None:
        with connect_tls(manager.api, context, f"127.0.5.{number % ADDRESSES + 1}"):
            done.append(number)

    with contextlib.contextmanager(flood_in_background)(complete_handshake, HANDSHAKES):
        wait_until(lambda: len(done) > 20, "handshakes are going on")
        assert_still_serving(cluster)
    wait_until_descriptors_closed(cluster, before)
    wait_until(
        lambda: (fetch_refusal_counts(cluster, "api") - counts)["handshake"] >= len(done) // 2,
        "handshakes that came to nothing are counted",
    )


def test_flood_of_joins_with_guessed_tokens_is_rate_limited(cluster: RunningCluster) -> None:
    manager = cluster.managers[0]
    before, counts = count_open_files(manager.pid), fetch_refusal_counts(cluster, "join")
    context = build_anonymous_credential(cluster).context()
    body = json.dumps({"token": "SRTKN-1-x", "csr": "AAAA", "name": "n"}).encode()
    head = b"POST /v1/join HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n" % len(body)
    statuses: list[bytes] = []

    def send_join(number: int) -> None:
        source = f"127.0.6.{number % 4 + 1}"
        with connect_tls(manager.join, context, source) as connection:
            connection.sendall(head + body)
            statuses.append(connection.recv(4096)[9:12])

    with contextlib.contextmanager(flood_in_background)(send_join, JOINS):
        wait_until(lambda: b"429" in statuses, "an address has asked too often")
        assert_still_serving(cluster)
    assert {*statuses} <= {b"400", b"403", b"429", b""}
    wait_until_descriptors_closed(cluster, before)
    assert cluster.node("n1")["state"] == "ready"
    assert (fetch_refusal_counts(cluster, "join") - counts)["rate"] >= statuses.count(b"429")


def test_manager_limits_the_connections_of_an_authenticated_node(cluster: RunningCluster) -> None:
    manager = cluster.managers[0]
    thief, _ = join_node(cluster, "thief")
    before, counts = count_open_files(manager.pid), fetch_refusal_counts(cluster, "api")
    context: ssl.SSLContext = thief.context()
    with contextlib.ExitStack() as stack:
        for _ in range(300):
            with contextlib.suppress(OSError):
                stack.enter_context(connect_tls(manager.api, context))
        assert_still_serving(cluster)
        assert count_open_files(manager.pid) < before + 200
    wait_until_descriptors_closed(cluster, before)
    assert (fetch_refusal_counts(cluster, "api") - counts)["connections"] > 100
