"""Says what a rotation is doing, for the messages of managers, commands and the web page."""

from typing import Final

_ACTIVITIES: Final = {
    "generate": "generating the value",
    "prepare": "waiting for its hook to add the value",
    "push": "storing the value",
    "confirm": "waiting for the new value to work",
    "retire": "ending the old version",
    "revert": "going back to the old version",
    "rollback": "waiting for its hook to remove the new value",
}


def describe_step(step: str) -> str:
    """Return the words that follow "the rotation is". A step such as `queued` needs no others."""
    return _ACTIVITIES.get(step, step)
