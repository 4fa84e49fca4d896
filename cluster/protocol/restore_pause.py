"""What managers and the CLI say about a rotation that a restore or a quorum recovery has paused."""

from typing import Final

PAUSED: Final = (
    "rotations are paused after a restore or recovery, until one of the earlier nodes is admitted "
    "and the others are admitted or removed; if none returns and this is not a drill, run "
    "`strongroom backup lost --resume`"
)
