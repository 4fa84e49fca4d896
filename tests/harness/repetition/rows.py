"""What the table can say about a command's second run."""

from dataclasses import KW_ONLY, dataclass


@dataclass(frozen=True)
class Row:
    """A command line without `strongroom`. `{name}` stands for a value of the site."""

    line: str
    _: KW_ONLY
    is_idle: bool = False
    """Whether even the first run leaves the records and files as they are."""
    writes: str = ""
    """A file that the second run may write all the same. Say why that is harmless."""


@dataclass(frozen=True)
class Unchanged(Row):
    """The second run succeeds, and changes nothing."""


@dataclass(frozen=True)
class Refused(Row):
    """The second run fails, and changes nothing."""

    reason: str
    """A pattern that the error must match."""
    code: int = 1
    advice: tuple[str, ...] = ()
    """The changing commands that the error may name. List only harmless ones."""


@dataclass(frozen=True)
class ActsAgain(Row):
    """By design, the second run succeeds and changes something again."""
