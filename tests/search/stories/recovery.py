"""The model's state from a restore until the operator has decided about every file. Pure."""

from dataclasses import dataclass, field

Place = tuple[str, str, str]
"""Node, service and file name."""


@dataclass(frozen=True)
class HeldFile:
    """A file that a node had when the manager was lost."""

    content: str
    secret: str
    version: int
    is_lost: bool
    """Whether the backup lacks this version."""


@dataclass
class Recovery:
    files: dict[Place, HeldFile]
    awaited: set[str]
    """The nodes that await admission."""
    distrusting: set[str]
    """The awaited nodes that cannot connect, because the control authority was rotated."""
    passwords: dict[str, frozenset[str]]
    """What Redis accepted at the restore, by account."""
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
        """Return the files that must stay, because they may be the last copy of a value."""
        return {place: held for place, held in self.undecided().items() if held.is_lost}

    def reported(self) -> dict[Place, HeldFile]:
        """Return the retained files of the nodes that can report to the manager."""
        return {at: held for at, held in self.retained().items() if at[0] not in self.distrusting}


@dataclass
class Keys:
    """The files of the keys that open backups."""

    unlock: str = "unlock.key"
    recovery: str | None = None
    recovery_id: str = ""
    removed: dict[str, str] = field(default_factory=dict)
    """The last key of each kind that was removed or replaced."""

    def valid(self) -> dict[str, str]:
        return {"unlock": self.unlock} | ({"recovery": self.recovery} if self.recovery else {})
