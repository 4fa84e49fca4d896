"""Measures the time from a rotation request until one node's secret file has the new value."""

import http.client
import json
import os
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from bench import targets
from bench.rows import Row
from bench.testbed import SECRET, VALUE_BYTES, Testbed
from strongroom.cluster.client.connection import REQUEST_ID_HEADER

TIMEOUT_S: Final = 60.0
POLL_S: Final = 0.000_1
MAX_IDLE_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class Delivery:
    """The timings of one rotation, in milliseconds from the start of the request."""

    readable: float
    acknowledged: float
    """The time until the manager had stored the node's acknowledgement and ended the rollout."""


class AdminConnection:
    """A persistent HTTPS connection to one manager, with the admin's certificate."""

    def __init__(self, testbed: Testbed, endpoint: str) -> None:
        host, _, port = endpoint.rpartition(":")
        context = testbed.operator.context()
        self._connection = http.client.HTTPSConnection(host, int(port), context=context, timeout=60)
        self._connection.connect()
        self._used_at = time.monotonic()

    def reconnect_if_idle(self) -> None:
        """Reconnect if the connection was idle for so long that the manager may have closed it."""
        if time.monotonic() - self._used_at > MAX_IDLE_S:
            self._connection.close()
            self._connection.connect()

    def send(self, method: str, path: str, body: bytes = b"", request_id: str = "") -> None:
        """Send a request without waiting for the response."""
        headers = {REQUEST_ID_HEADER: request_id} if request_id else {}
        self._connection.request(method, path, body, headers)

    def read_response(self) -> dict[str, object]:
        """Return the parsed body of the response to the last request."""
        content: dict[str, object] = json.loads(self.read_bytes())
        return content

    def read_bytes(self) -> bytes:
        """Return the body of the response to the last request."""
        reply = self._connection.getresponse()
        content = reply.read()
        assert reply.status < 300, content
        self._used_at = time.monotonic()
        return content

    def finish_rollout(self) -> None:
        """Read the response to a rotation, and wait until its rollout is done."""
        rollout = self.read_response()["rollout"]
        done = False
        while not done:
            self.send("GET", f"/v1/rollouts/{rollout}?wait=5")
            done = bool(self.read_response()["done"])

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()


def time_delivery(
    operator: AdminConnection, read: Callable[[], bytes | None], secret: str = SECRET
) -> Delivery:
    """Rotate `secret`; time how soon `read` returns the new value, and the rollout ends."""
    value = os.urandom(VALUE_BYTES)
    operator.reconnect_if_idle()
    started = time.perf_counter()
    operator.send("POST", f"/v1/secrets/{secret}/versions", value)
    while read() != value:
        if time.perf_counter() - started > TIMEOUT_S:
            raise AssertionError("the rotated value did not arrive")
        time.sleep(POLL_S)
    readable = time.perf_counter() - started
    operator.finish_rollout()
    return Delivery(readable * 1_000, (time.perf_counter() - started) * 1_000)


def time_deliveries(testbed: Testbed, count: int) -> list[Delivery]:
    """Time `count` rotations until the new value is in the service's file.

    The requests go to each manager in turn, because the latency may depend on whether the agent is
    connected to that manager.
    """
    operators = [AdminConnection(testbed, endpoint) for endpoint in testbed.endpoints]
    done = [
        time_delivery(operators[at % len(operators)], testbed.read_secret_file)
        for at in range(count)
    ]
    for operator in operators:
        operator.close()
    return done


def measure_deliveries(testbed: Testbed) -> list[Row]:
    """Measure how soon a rotated value is in the service's file, and is acknowledged."""
    done = time_deliveries(testbed, testbed.size.deliveries)
    readable = [delivery.readable for delivery in done]
    return [
        Row.of(targets.TO_FILE, "ms", readable),
        Row.of(targets.TO_FILE_P99, "ms", readable, share=0.99),
        Row.of(
            "rotate to acknowledged, 1 node", "ms", [delivery.acknowledged for delivery in done]
        ),
    ]
