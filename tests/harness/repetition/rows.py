"""The possible outcomes of running a command a second time."""

from dataclasses import KW_ONLY, dataclass


@dataclass(frozen=True)
class Row:
    """A test case: the arguments of a `strongroom` command that is run twice.

    `line` may contain placeholders such as `{name}`.
    """

    line: str
    _: KW_ONLY
    is_idle: bool = False
    """Whether even the first run leaves the records and files as they are."""
    writes: str = ""
    """A file that the second run is allowed to change. Explain in a comment why that is safe."""


@dataclass(frozen=True)
class Unchanged(Row):
    """Expects that repeating the command succeeds, and changes nothing."""


@dataclass(frozen=True)
class Refused(Row):
    """Expects that repeating the command fails, and changes nothing."""

    reason: str
    """A pattern that the error must match."""
    code: int = 1
    advice: tuple[str, ...] = ()
    """The state-changing commands that the error may suggest. List only harmless ones."""


@dataclass(frozen=True)
class ActsAgain(Row):
    """Expects that repeating the command succeeds and, by design, changes something again."""
