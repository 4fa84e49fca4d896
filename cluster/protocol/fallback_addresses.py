"""Guesses other addresses for a manager whose advertised address does not work.

A guessed address is not trusted. The client verifies the manager's certificate as usual.
"""

import os
from collections.abc import Sequence
from typing import Final

from strongroom.cluster.protocol.addresses import API_PORT, JOIN_PORT, Address
from strongroom.cluster.protocol.dev_paths import get_default_path

MANAGER_PATHS: Final = ("/etc/strongroom/manager.toml", "/var/lib/strongroom")
"""The default paths of a manager's settings file and data directory.

Checking whether these paths exist needs no privileges.
"""
MOVED_MAJORITY_ADVICE: Final = (
    "if several managers have new addresses, run `sudo strongroom setup --advertise NEW --manager "
    "OTHER1 --manager OTHER2` on each (docs/how-to/managers.md#most-managers-have-new-addresses)"
)


def has_local_manager() -> bool:
    """Return whether a manager is installed on this machine."""
    return any(os.access(get_default_path(path), os.F_OK) for path in MANAGER_PATHS)


def has_manager_settings() -> bool:
    """Return whether a manager's settings file exists at its default path.

    A manager that runs from Strongroom's container image has no such file, and is not detected.
    """
    return os.access(get_default_path(MANAGER_PATHS[0]), os.F_OK)


def list_loopback_addresses(advertised: Sequence[str]) -> tuple[str, ...]:
    """Return the loopback addresses at which a manager on this machine might listen.

    The ports come from the managers' addresses in `advertised`: `m1:7443` becomes `127.0.0.1:7443`.
    The result is empty if no manager is installed on this machine.
    """
    if not has_local_manager():
        return ()
    found = []
    for address in advertised:
        port = address.rpartition(":")[2]
        found.append(f"[::1]:{port}" if address.startswith("[") else f"127.0.0.1:{port}")
    return tuple(dict.fromkeys(found))


def guess_api_address(reached: str, managers: Sequence[str], join_addresses: Sequence[str]) -> str:
    """Guess the API address of the manager that responded at the join address `reached`.

    Each manager advertises two addresses: one for its API, and one for machines that join.
    `managers` lists the API addresses. `join_addresses` lists the join addresses, in the same
    order.
    """
    known = dict(zip(join_addresses, managers, strict=False))
    if reached in known:
        return known[reached]
    host, port = Address.parse(reached, JOIN_PORT)
    api_ports = {
        Address.parse(join, JOIN_PORT).port: Address.parse(api, API_PORT).port
        for join, api in known.items()
    }
    # An unknown port: the API's is probably next to it, as the default ports are.
    return str(Address(host, api_ports.get(port, port + API_PORT - JOIN_PORT) or API_PORT))
