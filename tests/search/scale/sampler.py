"""Samples the resource usage of the manager and the simulator during a run, in the background.

The delay of the manager's event loop is measured from outside, as the response time of `/healthz`
over a persistent connection. That route does no work.
"""

import http.client
import os
import ssl
import threading
import time
from collections.abc import Callable
from typing import Final

from strongroom.cluster.pki.tls import unverified_context
from tests.search.scale.findings import Sample
from tests.search.scale.fleet import SimulatedFleet
from tests.search.scale.processes import count_descriptors, read_anonymous_kb, read_cpu_s

_POLL_S: Final = 0.5
_TIMEOUT_S: Final = 60.0


class Sampler:
    """Periodically appends the resource usage of the manager and the simulator to `samples`."""

    def __init__(
        self, manager_pid: int, join_address: str, fleet: SimulatedFleet, every_s: float
    ) -> None:
        self.samples: list[Sample] = []
        self._pid = manager_pid
        self._address = join_address
        self._fleet = fleet
        self._every_s = every_s
        self._started_s = time.monotonic()
        self._done = threading.Event()
        self._response_times_s: list[float] = []
        self._threads = [
            threading.Thread(target=self._sample, name="sampler", daemon=True),
            threading.Thread(target=self._probe, name="probe", daemon=True),
        ]

    def start(self) -> None:
        """Start the sampling threads."""
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Stop the threads, and take a last sample."""
        self._done.set()
        for thread in self._threads:
            thread.join(_TIMEOUT_S)
        self._take()

    def _sample(self) -> None:
        while not self._done.wait(self._every_s):
            self._take()

    def _take(self) -> None:
        lags = self._fleet.take_lags()
        response_times_s, self._response_times_s = self._response_times_s, []
        own = os.getpid()
        self.samples.append(
            Sample(
                at_s=time.monotonic() - self._started_s,
                manager_kb=read_anonymous_kb(self._pid),
                simulator_kb=read_anonymous_kb(own),
                manager_fds=count_descriptors(self._pid),
                simulator_fds=count_descriptors(own),
                manager_cpu_s=read_cpu_s(self._pid),
                simulator_cpu_s=read_cpu_s(own),
                simulator_lag_s=max(lags, default=0.0),
                manager_response_s=max(response_times_s, default=0.0),
                load=os.getloadavg()[0],
            )
        )

    def _probe(self) -> None:
        ask: Callable[[], None] | None = None
        while not self._done.wait(_POLL_S):
            started_s = time.monotonic()
            try:
                ask = ask or _open_health_probe(self._address, unverified_context())
                ask()
            except OSError, http.client.HTTPException:
                ask = None
                continue
            self._response_times_s.append(time.monotonic() - started_s)


def _open_health_probe(address: str, context: ssl.SSLContext) -> Callable[[], None]:
    host, _, port = address.rpartition(":")
    connection = http.client.HTTPSConnection(host, int(port), context=context, timeout=_TIMEOUT_S)

    def ask() -> None:
        connection.request("GET", "/healthz")
        connection.getresponse().read()

    ask()
    return ask
