"""Follows the rotation of the root key that the removal of an unlock or recovery key starts."""

import time
from argparse import Namespace
from typing import Final

from strongroom.cluster.cli.shared.backup_advice import ask_for_backup, fetch_ready_managers
from strongroom.cluster.client import output
from strongroom.cluster.client.connection import Connection
from strongroom.cluster.protocol.api import keys as api
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.root_key_advice import advise_on_root_key

POLL_S: Final = 0.25
SHARE_S: Final = 10.0
"""How long to wait for running managers to save the new root key. They need less than a second."""
WAIT_S: Final = 60.0
"""How long to wait for the whole rotation. The managers continue without the command."""


def report_new_root_key(args: Namespace, connection: Connection) -> None:
    """Wait until the root key is replaced, or say what that waits for. Then ask for a backup.

    Never waits for a manager that is down, and never fails: the key is already removed.
    """
    output.show_progress("replacing the root key")
    try:
        found, running = _wait(connection)
    except ClusterError, TimeoutError:
        found, running = None, set()
    output.clear_progress()
    if found is None:
        output.warn("the root key may not be replaced yet; see `strongroom status`")
    elif waiting := found.get("waiting"):
        output.warn(
            "the old key opens later copies of the store until the root key is replaced, which "
            f"waits for {advise_on_root_key(waiting, running)}"
        )
    elif found.get("step") is not None:
        output.warn("the managers are still replacing the root key; see `strongroom status`")
    elif found.get("removals_since"):
        output.warn(
            "somebody who was removed may know the root key; run `strongroom key rotate --root`"
        )
    elif args.format != "json" and not args.quiet:
        output.tell(
            args, "the root key is replaced; the old key opens only earlier backups and disk copies"
        )
    ask_for_backup(args, connection, is_finished=found is not None and found.get("step") is None)


def _wait(connection: Connection) -> tuple[api.RootKeyState, set[str]]:
    """Return the rotation's last state, and the running managers if it waits for any manager."""
    began_s = connection.clock.monotonic_s()
    while True:
        found = connection.send(api.inspect_root_key())
        waited_s = connection.clock.monotonic_s() - began_s
        if waiting := found.get("waiting"):
            running = {str(manager.get("name")) for manager in fetch_ready_managers(connection)}
            # Managers that run are waited for, so that the advice names only the others.
            if waited_s >= SHARE_S or running.isdisjoint(waiting):
                return found, running
        elif found.get("step") is None or waited_s >= WAIT_S:
            return found, set()
        time.sleep(POLL_S)
