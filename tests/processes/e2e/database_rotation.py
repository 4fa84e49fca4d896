"""Helpers for tests that rotate a password in a real database."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

from tests.harness.clusters.running import RunningCluster, wait_until
from tests.harness.servers.database import HOOK_PASSWORD
from tests.harness.servers.postgresql import run_postgresql

Admits = Callable[[str], bool]


@contextlib.contextmanager
def on_postgresql() -> Iterator[tuple[dict[str, str], Admits]]:
    with run_postgresql() as server:
        password = HOOK_PASSWORD.replace("'", "''")
        server.query("CREATE ROLE web")
        server.query(f"CREATE ROLE strongroom LOGIN CREATEROLE PASSWORD '{password}'")
        server.query("GRANT web TO strongroom WITH ADMIN OPTION")
        fields = {"address": server.socket, "account": "web"}
        yield fields, lambda value: server.admits(f"web_{value[:8]}", value[8:])


def rotate(cluster: RunningCluster) -> None:
    """Rotate the secret `db-password`, and wait until the rotation has finished successfully."""
    path = "/v1/secrets/db-password/rotation"
    cluster.ok("POST", path, {})

    def rotation() -> dict[str, Any]:
        found: dict[str, Any] = cluster.ok("GET", path)["rotation"]
        return found

    wait_until(lambda: rotation()["done"], "the rotation is over")
    assert rotation()["step"] == "done"
    assert rotation()["error"] == ""
