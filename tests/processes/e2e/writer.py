"""A client that keeps writing while managers join and fail."""

import threading
from dataclasses import dataclass, field
from typing import Self

from tests.harness.clusters.running import RunningCluster


@dataclass
class Writer:
    """A context manager that keeps creating secrets from a background thread.

    It records the names of the secrets that were created, and the responses to failed requests.
    """

    cluster: RunningCluster
    acknowledged: list[str] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    _stop: threading.Event = field(default_factory=threading.Event)

    def __enter__(self) -> Self:
        self._thread = threading.Thread(target=self._write)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def _write(self) -> None:
        number = 0
        while not self._stop.wait(0.01):
            number += 1
            name = f"written-{number}"
            response = self.cluster.call(
                "POST", f"/v1/secrets?name={name}", b"value", managers=self.cluster.managers[:1]
            )
            if response.status == 201:
                self.acknowledged.append(name)
            else:
                self.failures.append(f"{response.status} {response.body}")
