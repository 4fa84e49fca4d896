"""The file setup.json, in which `strongroom setup` saves state for its next run.

The file holds only facts that cannot be found by inspecting the machine. It holds no secrets.

Pending work is recorded in advance, so that the next run can finish it if setup is killed. For
example, setup first records that the manager needs a restart, and then changes the manager's
settings.
"""

import os
from pathlib import Path
from typing import Final, Literal

import msgspec

from strongroom.cluster.host import durable
from strongroom.cluster.protocol.errors import InvalidRequest

SETTINGS_DIRECTORY: Final = Path("/etc/strongroom")
_FILE: Final = SETTINGS_DIRECTORY / "setup.json"

Goal = Literal["", "create", "restore", "worker", "manager"]
"""What a run of setup is meant to achieve.

"create" and "restore" start a cluster. "worker" and "manager" join an existing cluster. "" means
that the machine already belongs to a cluster.
"""


class Record(msgspec.Struct):
    """The state that `strongroom setup` saves in setup.json between runs."""

    unfinished: Goal = ""
    engine: str = ""
    lifetimes: dict[str, float] = msgspec.field(default_factory=dict)
    unlock: str = ""
    unlock_key_file: str = ""
    docker: bool = False
    context: str = ""
    """The name of the client context that setup creates for the cluster's first admin."""
    restarts: set[str] = msgspec.field(default_factory=set)
    """The systemd units that need a restart because their code or settings have changed."""
    digests: set[str] = msgspec.field(default_factory=set)
    """The SHA-256 of every file that setup has installed, used to detect edits by the user."""

    @classmethod
    def load(cls) -> Record:
        """Read setup.json. Returns an empty record if the file does not exist."""
        try:
            return msgspec.json.decode(durable.read(_FILE) or b"{}", type=cls)
        except msgspec.MsgspecError, UnicodeDecodeError:
            raise InvalidRequest(
                f"{_FILE} is damaged; delete it, and run setup with the same flags as before"
            ) from None

    def save(self) -> None:
        """Write the record durably."""
        write_public_file(_FILE, msgspec.json.encode(self, order="deterministic"))


def write_public_file(path: Path, content: bytes, mode: int = 0o644, gid: int = -1) -> None:
    """Write a file atomically, including its mode and group. The default is world-readable."""
    path.parent.mkdir(parents=True, exist_ok=True)
    staged = path.with_name(f".{path.name}.new")
    durable.replace(staged, content)
    os.chown(staged, -1, gid)
    staged.chmod(mode)
    staged.replace(path)
    durable.flush_directory(path.parent)
