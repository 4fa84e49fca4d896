"""Refuses `init` and `backup restore` on a manager that already has a cluster."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from strongroom.cluster.client import admin_socket
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import admin as api


def require_empty(socket_path: str) -> None:
    """Raise Conflict if the local manager already belongs to a cluster."""
    state = admin_socket.send(socket_path, api.read_local_status()).get("state")
    if state != "empty":
        raise errors.Conflict(
            f"this manager already belongs to a cluster (state: {state}); if you have lost your "
            f"context for it, run `strongroom operator renew NAME --admin-socket {socket_path}`; "
            "another cluster needs a new data directory"
        )


@contextmanager
def naming_cluster_first(socket_path: str) -> Iterator[None]:
    """If the block finds a name taken, and the manager has a cluster, report the cluster instead.

    A repeated command finds the context and key file of its first run. Making room would not help,
    and could destroy the only copy of a key.
    """
    try:
        yield
    except errors.AlreadyExists:
        with suppress(errors.Unavailable, errors.PermissionDenied):
            require_empty(socket_path)
        raise
