"""The state that setup saves for its next run, where the machine itself does not show it.

Pending work, such as a restart, is saved before the change that makes it necessary, so a killed run
loses nothing. The file contains no secret.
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
"""The aim of a setup: create or restore a cluster, or join as a worker or manager.

It is empty if the machine already belongs to a cluster.
"""


class Record(msgspec.Struct):
    """The content of setup.json."""

    unfinished: Goal = ""
    engine: str = ""
    lifetimes: dict[str, float] = msgspec.field(default_factory=dict)
    unlock: str = ""
    unlock_key_file: str = ""
    docker: bool = False
    context: str = ""
    """The name of the first admin's context."""
    restarts: set[str] = msgspec.field(default_factory=set)
    """Units whose running process is older than its code or settings."""
    digests: set[str] = msgspec.field(default_factory=set)
    """SHA-256 of every file that setup has installed. A file with another digest was edited."""

    @classmethod
    def load(cls) -> "Record":
        """Return the saved record, or an empty one."""
        try:
            return msgspec.json.decode(durable.read(_FILE) or b"{}", type=cls)
        except (msgspec.MsgspecError, UnicodeDecodeError):
            raise InvalidRequest(
                f"{_FILE} is damaged; delete it, and run setup with the same flags as before"
            ) from None

    def save(self) -> None:
        """Write the record durably."""
        write_public_file(_FILE, msgspec.json.encode(self, order="deterministic"))


def write_public_file(path: Path, content: bytes, mode: int = 0o644, gid: int = -1) -> None:
    """Write a file, by default for everybody to read; content and mode appear at once."""
    path.parent.mkdir(parents=True, exist_ok=True)
    staged = path.with_name(f".{path.name}.new")
    durable.replace(staged, content)
    os.chown(staged, -1, gid)
    staged.chmod(mode)
    staged.replace(path)
    durable.flush_directory(path.parent)
