"""Measures a cluster at its documented limits.

These are the largest value, the most versions of one secret, and the most event streams of one
caller. `make scale` covers large numbers of secrets, services and agents.
"""

import contextlib
import http.client
import json
import os
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from bench.load import RoundResult, describe_load, start_generator
from bench.requests import describe_cost
from bench.rows import Row
from bench.testbed import SECRET, Testbed, build_create_request
from strongroom.cluster.control.operations.contents import MAX_VALUE_BYTES
from tests.harness.clusters.running import wait_until

ACTIVE: Final = 40
"""The maximum number of active versions of a secret, in addition to its primary version."""
RETAINED: Final = 50
"""The maximum number of retired versions of a secret whose values are retained."""
MANY: Final = "many-versions"
FOLLOWERS: Final = 4
CALLERS: Final = 64
TIMEOUT_S: Final = 120.0


def measure_maximums(testbed: Testbed) -> list[Row]:
    """Measure the largest value, the most versions of a secret, and the most event streams."""
    return [
        measure_largest_value(testbed),
        *measure_most_versions(testbed),
        *measure_event_streams(testbed),
    ]


def measure_largest_value(testbed: Testbed) -> Row:
    """Time the delivery of the largest allowed value, and check that a larger one is refused."""
    value = os.urandom(MAX_VALUE_BYTES)
    refused = testbed.cluster.call("POST", f"/v1/secrets/{SECRET}/versions", value + b"x")
    assert refused.status == 413, refused.status
    started = time.perf_counter()
    testbed.cluster.ok("POST", f"/v1/secrets/{SECRET}/versions", value)
    wait_until(
        lambda: testbed.read_secret_file() == value, "the largest value is in the file", TIMEOUT_S
    )
    took_ms = (time.perf_counter() - started) * 1_000
    return Row.of("largest value in a file", "bytes", [len(value)], note=f"in {took_ms:.0f} ms")


def measure_most_versions(testbed: Testbed) -> list[Row]:
    """Give a secret the maximum number of versions, and time a rollback to the oldest."""
    ok = testbed.cluster.ok
    path = f"/v1/secrets/{MANY}"
    ok("POST", f"/v1/secrets?name={MANY}&keep={RETAINED}", os.urandom(1_024))
    for _ in range(RETAINED):
        ok("POST", f"{path}/versions", os.urandom(1_024))
    for _ in range(ACTIVE):
        ok("POST", f"{path}/versions?overlap_s=3600", os.urandom(1_024))
    refused = testbed.cluster.call("POST", f"{path}/versions?overlap_s=3600", b"one more")
    assert refused.status >= 400, refused.status
    shown = ok("GET", path)["versions"]
    with_value = [version["number"] for version in shown if version["value"] == "kept"]
    started = time.perf_counter()
    ok("POST", f"{path}/rollback", {"version": min(with_value)})
    took_ms = (time.perf_counter() - started) * 1_000
    return [
        Row.of("versions of one secret with their values", "count", [len(with_value)]),
        Row.of("roll back to the oldest of them", "ms", [took_ms]),
    ]


# --- events --------------------------------------------------------------------------------------


@dataclass(slots=True)
class Follower:
    """A client that counts the events of a manager's event stream, in its own thread."""

    connection: http.client.HTTPSConnection
    seen: int = 0
    """The number of events received. Lines that only report the current revision do not count."""
    last_s: float = 0.0
    """The time at which the latest event arrived."""

    def follow(self) -> None:
        """Read and count events until the connection is closed."""
        with contextlib.suppress(OSError, http.client.HTTPException):
            self.connection.request("GET", "/v1/events?follow=true")
            response = self.connection.getresponse()
            assert response.status == 200, response.status
            while line := response.readline():
                if "type" in json.loads(line):
                    self.last_s = time.perf_counter()
                    self.seen += 1

    def disconnect(self) -> None:
        """Shut the connection down, which makes `follow` return."""
        with contextlib.suppress(OSError):
            self.connection.sock.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def start_followers(testbed: Testbed) -> Iterator[list[Follower]]:
    """Open as many event streams on the leader as one caller may have, and yield their readers."""
    host, _, port = testbed.cluster.leader().api.rpartition(":")
    context = testbed.operator.context()
    followers = [
        Follower(http.client.HTTPSConnection(host, int(port), context=context))
        for _ in range(FOLLOWERS)
    ]
    threads = [threading.Thread(target=follower.follow) for follower in followers]
    for thread in threads:
        thread.start()
    try:
        yield followers
    finally:
        for follower in followers:
            follower.disconnect()
        for thread in threads:
            thread.join()


def measure_event_streams(testbed: Testbed) -> list[Row]:
    """Measure the throughput and delay of event streams while many clients create secrets."""
    count = testbed.size.creates
    with (
        start_generator(
            testbed.build_target(), build_create_request("followed"), CALLERS, processes=2
        ) as generator,
        start_followers(testbed) as followers,
    ):
        wait_until(lambda: _probe_followers(testbed, followers), "they follow", TIMEOUT_S)
        done, late_ms, rates = [], [], []
        used_s = testbed.read_processor_s()
        for _ in range(testbed.size.rounds):
            began_s, before = time.perf_counter(), [follower.seen for follower in followers]
            done.append(generator.run_round(count))
            ended_s = time.perf_counter()
            wait_until(
                partial(_have_received, followers, before, count), "every event is told", TIMEOUT_S
            )
            last_s = max(follower.last_s for follower in followers)
            late_ms.append(max(0.0, last_s - ended_s) * 1_000)
            rates.append(FOLLOWERS * count / (last_s - began_s))
        cost = describe_cost(testbed.read_processor_s() - used_s, count * testbed.size.rounds)
    return _build_rows(done, rates, late_ms, cost)


def _probe_followers(testbed: Testbed, followers: Sequence[Follower]) -> bool:
    """Change a label to cause an event; return whether every stream reader has received events."""
    testbed.cluster.ok(
        "PATCH", f"/v1/secrets/{SECRET}/labels", {"add": {"at": os.urandom(4).hex()}}
    )
    time.sleep(0.5)  # so that this change's events are not counted in a round
    return all(follower.seen for follower in followers)


def _have_received(followers: Sequence[Follower], before: Sequence[int], count: int) -> bool:
    return all(
        follower.seen >= then + count for follower, then in zip(followers, before, strict=True)
    )


def _build_rows(
    done: Sequence[RoundResult], rates: Sequence[float], late_ms: Sequence[float], cost: str
) -> list[Row]:
    note = f"{FOLLOWERS} followers of one manager, {CALLERS} callers create; {cost} with its create"
    return [
        Row.of("events told", "1/s", rates, note=f"{note}; {describe_load(done)}"),
        Row.of("events told, behind the last create", "ms", late_ms),
    ]
