"""Models a cluster after a restore, while nodes have secret versions that the backup lacks.

That period ends when the operator has replaced or discarded each of these *lost versions*. This
module does no I/O.
"""

from dataclasses import dataclass, field

Place = tuple[str, str, str]
"""Identifies a secret file as (node, service, file name)."""


@dataclass(frozen=True)
class HeldFile:
    """A secret file that was on a node when the test destroyed the managers' data."""

    content: str
    secret: str
    version: int
    is_lost: bool
    """Whether this file's version is missing from the backup that was restored."""


@dataclass
class Recovery:
    files: dict[Place, HeldFile]
    awaited: set[str]
    """The nodes that have not yet been admitted after the restore."""
    distrusting: set[str]
    """The nodes that cannot connect to the restored cluster, because TLS verification fails.

    This happens if a CA was rotated after the backup was made.
    """
    passwords: dict[str, frozenset[str]]
    """The passwords that each Redis account accepted at the time of the restore."""
    decided: set[Place] = field(default_factory=set)
    """The files that the operator has replaced or discarded."""
    vanished: set[tuple[str, str, str, int]] = field(default_factory=set)
    """The (node, service, secret, version) of each file that was lost in a power failure."""

    def lose_files(self, node: str) -> None:
        for place in [place for place in self.files if place[0] == node]:
            held = self.files.pop(place)
            self.vanished.add((*place[:2], held.secret, held.version))

    def undecided(self) -> dict[Place, HeldFile]:
        return {place: held for place, held in self.files.items() if place not in self.decided}

    def retained(self) -> dict[Place, HeldFile]:
        """Return the files that nodes must keep because the restored backup lacks their versions.

        Each may be the last copy of its value, so it must stay until the operator replaces or
        discards that version.
        """
        return {place: held for place, held in self.undecided().items() if held.is_lost}

    def reported(self) -> dict[Place, HeldFile]:
        """Return the files that `backup lost` must list, as their versions are not in the backup.

        Files on a node that cannot connect are left out, because no manager can know about them.
        """
        return {at: held for at, held in self.retained().items() if at[0] not in self.distrusting}


@dataclass
class Keys:
    """The file names of the unlock key and the recovery key, which decrypt backups."""

    unlock: str = "unlock.key"
    recovery: str | None = None
    recovery_id: str = ""
    removed: dict[str, str] = field(default_factory=dict)
    """Maps "unlock" and "recovery" to the file of the last such key that was made invalid."""

    def valid(self) -> dict[str, str]:
        return {"unlock": self.unlock} | ({"recovery": self.recovery} if self.recovery else {})
