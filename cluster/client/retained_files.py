"""Finds the files that nodes still have although a restored store lacks them.

Nodes retain such files until an operator replaces or discards them.
"""

from contextlib import suppress
from typing import Final

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.client.output import warn
from strongroom.cluster.protocol.api.lost import LostList, list_lost_versions
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.name_lists import join_first

SEEING_ALL: Final = frozenset({"admin", "auditor"})
"""The operator roles that may see everything, including nodes, operators and the audit log."""
_NAMED: Final = 10


def find_holders(
    listed: LostList, *, secret: str = "", service: str = "", node: str = ""
) -> dict[str, set[str]]:
    """Map each secret's name to the names of the nodes that still have a lost version of it.

    `listed` holds all lost versions. The other arguments are optional filters. `secret` accepts a
    name or an id.
    """
    holders: dict[str, set[str]] = {}
    for row in listed["lost"]:
        if secret not in {"", row["secret"], row.get("secret_id")}:
            continue
        for held in row["held"]:
            if node in {"", held["node"]} and service in {"", *held["services"]}:
                holders.setdefault(row["secret"], set()).add(held["node"])
    return holders


def warn_of_retained_files(connection: Connection, service: str) -> None:
    """Warn if some files of a removed service will stay on the nodes.

    These files hold lost versions, which stay until an operator discards them. Only admins and
    auditors get the warning, because other roles cannot list lost versions.
    """
    if connection.context.role not in SEEING_ALL:
        return
    with suppress(ClusterError):  # the service is removed in any case
        holders = find_holders(connection.send(list_lost_versions()), service=service)
        if holders:
            nodes = join_first(sorted(set().union(*holders.values())), _NAMED)
            warn(
                f"files of service {service} stay on {nodes}, because they differ from the "
                f"restored store: {join_first(sorted(holders), _NAMED)}; to discard them, see "
                "`strongroom backup lost`"
            )
