"""What managers and the CLI say about a rotation that a restore has paused."""

from typing import Final

PAUSED: Final = (
    "rotations are paused after a restore, until a node of the backup is admitted and the others "
    "are admitted or removed; if none returns and this is not a drill, run "
    "`strongroom backup lost --resume`"
)
