"""Remembers manager addresses that have worked for this node, but that no manager advertises.

They serve as fallbacks when an advertised address is unreachable. Advertised addresses are never
saved here, because the node would then remember them after their manager was removed.

The fallbacks are stored apart from identity.json. They are optional, and a command may update them
while the agent runs.
"""

from contextlib import suppress
from pathlib import Path

from strongroom.agent.membership.identity import AgentIdentity, DataDirectory
from strongroom.cluster.host import durable
from strongroom.cluster.protocol import fallback_addresses
from strongroom.cluster.protocol.addresses import api_address
from strongroom.cluster.protocol.errors import InvalidRequest


class ReachedAddresses:
    """Saves the join address and the API address at which this node last reached a manager."""

    def __init__(self, data: DataDirectory) -> None:
        self._joined = data.path / "join-address"
        self._served = data.path / "session-address"

    def save_joined(self, address: str, identity: AgentIdentity) -> None:
        """Remember that this node reached a manager's join port at `address`.

        The address is not saved if `identity` already lists it. Raises OSError if the write fails.
        """
        _save(self._joined, address, identity.join_addresses)

    def save_served(self, address: str, identity: AgentIdentity) -> None:
        """Remember that this node reached a manager's API at `address`.

        The address is not saved if `identity` already lists it. A failed write is ignored.
        """
        with suppress(OSError):  # a full disk must not end the session
            _save(self._served, address, identity.managers)

    def load_joined(self) -> tuple[str, ...]:
        """Return the saved join address of a manager as a 1-tuple, or an empty tuple."""
        return _load(self._joined)

    def load_fallbacks(self, identity: AgentIdentity) -> tuple[str, ...]:
        """Return manager API addresses to try in addition to the addresses in `identity`."""
        joined = (
            fallback_addresses.guess_api_address(
                address, identity.managers, identity.join_addresses
            )
            for address in self.load_joined()
        )
        found = (
            *_load(self._served),
            *joined,
            *fallback_addresses.list_loopback_addresses(identity.managers),
        )
        return tuple(at for at in dict.fromkeys(found) if at not in identity.managers)


def _load(file: Path) -> tuple[str, ...]:
    try:
        return (api_address(file.read_text(errors="replace")),)
    except OSError, InvalidRequest:
        return ()


def _save(file: Path, address: str, advertised: tuple[str, ...]) -> None:
    if address in advertised:
        file.unlink(missing_ok=True)
    elif _load(file) != (address,):
        durable.replace(file, f"{address}\n".encode())
