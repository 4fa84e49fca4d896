"""The addresses at which this node has reached a manager, but which no manager advertises.

An advertised name may be in no DNS, and an advertised address may be outdated. Advertised addresses
are not stored here, so that of a removed manager is forgotten. The files are separate from the
identity: a command may write them while the agent runs, and the node can do without them.
"""

from contextlib import suppress
from pathlib import Path

from strongroom.agent.identity import AgentIdentity, DataDirectory
from strongroom.cluster.host import durable
from strongroom.cluster.protocol import fallback_addresses
from strongroom.cluster.protocol.addresses import api_address
from strongroom.cluster.protocol.errors import InvalidRequest


class ReachedAddresses:
    """Stores the last join address that an operator gave, and the last working API address."""

    def __init__(self, data: DataDirectory) -> None:
        self._joined = data.path / "join-address"
        self._served = data.path / "session-address"

    def save_joined(self, address: str, identity: AgentIdentity) -> None:
        """Store the address at which a join listener has responded. Raises OSError."""
        _save(self._joined, address, identity.join_addresses)

    def save_served(self, address: str, identity: AgentIdentity) -> None:
        """Store the address of a manager that serves this node."""
        with suppress(OSError):  # a full disk must not end the session
            _save(self._served, address, identity.managers)

    def load_joined(self) -> tuple[str, ...]:
        """Return the stored join address, if there is one."""
        return _load(self._joined)

    def load_fallbacks(self, identity: AgentIdentity) -> tuple[str, ...]:
        """Return the API addresses to try besides the advertised ones."""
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
    except (OSError, InvalidRequest):
        return ()


def _save(file: Path, address: str, advertised: tuple[str, ...]) -> None:
    if address in advertised:
        file.unlink(missing_ok=True)
    elif _load(file) != (address,):
        durable.replace(file, f"{address}\n".encode())
