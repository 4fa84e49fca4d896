"""Builds the repairs that must be typed on a manager's or a node's machine."""

from collections.abc import Iterable, Sequence
from typing import Final, Literal

from strongroom.cluster.protocol.api.status import Fix

CHECK_MANAGER: Final = "strongroom status --admin-socket"


def fix_on(kind: Literal["manager", "node"], names: Iterable[str], when: str, command: str) -> Fix:
    """Build a suggestion to run `command` as root on the managers or nodes with these names.

    Clients name the machines before `when`, as in "On node n1, start its agent".
    """
    return {
        "when": when,
        "command": command,
        "on": {"kind": kind, "names": list(names), "as_root": True},
    }


def read_agent_log(when: str, nodes: Iterable[str]) -> Fix:
    """Return the command that shows the agents' logs on `nodes`."""
    return fix_on("node", nodes, when, "journalctl -u strongroom-agent")


def bring_back_managers(names: Sequence[str]) -> list[Fix]:
    """Return the commands that start and unlock managers."""
    # `unlock` waits for a majority, which the first of several may not complete.
    unlock = "strongroom unlock --detach" if names[1:] else "strongroom unlock"
    return [
        fix_on(
            "manager", names, "Start it, if it has stopped", "systemctl start strongroom-manager"
        ),
        fix_on("manager", names, "Then unlock it", unlock),
    ]
