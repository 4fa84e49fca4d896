"""Rewords messages for people, on a terminal and on the web page.

Scripts match the released wording of a message, so a pipe and JSON keep it, with its timestamps in
ISO 8601 and its mistakes. Many messages also come from a manager, which may run an older release,
or from the store. So they are reworded where they are shown, and not where they are written.

Write a new message well in the first place; this table is only for released ones. Text in backticks
is never changed, because users type it.
"""

import re
from collections.abc import Callable
from typing import Final

from strongroom.cluster.client import readable
from strongroom.cluster.protocol.parsing import format_duration
from strongroom.cluster.protocol.plurals import counted

_STEPS: Final = {
    "generate": "generating the value",
    "prepare": "waiting for its hook to add the value",
    "push": "storing the value",
    "confirm": "waiting for the new value to work",
    "retire": "ending the old version",
    "revert": "going back to the old version",
    "rollback": "waiting for its hook to remove the new value",
}
_STEP: Final = f"in step ({'|'.join(_STEPS)})"

_RULES: Final[dict[str, str | Callable[[re.Match[str]], str]]] = {
    # Times, durations and names.
    rf"(?<![^ (]){readable.TIME.pattern}(?=[,;:).]*( |$))": (
        lambda found: f"{readable.exact_time(found[0])} UTC"
    ),
    r"(?<=overlap of )(\d+) seconds": lambda found: format_duration(int(found[1])),
    readable.PERSON.pattern: lambda found: readable.who(found[0]),
    r"a caller of role (\w+) may not do ([\w.-]*\w)": r"the role \1 does not allow this (\2)",
    r"([a-z.-]+) is not permitted on this object": r"you may not do this (\1) with this object",
    rf"\bis {_STEP} (after \S+ s)": lambda found: f"is still {_STEPS[found[1]]} ({found[2]})",
    rf"\bis {_STEP}": lambda found: f"is {_STEPS[found[1]]}",
    rf"\b{_STEP}": lambda found: f"that is {_STEPS[found[1]]}",
    # Counts.
    "takes 1 to 1 uses": "can be used only once",
    "at most 1 hours": "at most 1 hour",
    r"\b(1 of the KEYs to import) are": r"\1 is",
    r"\b1 of 1 replicas wait\b": "its task waits",
    r"(?<![\d,])(1 of \d+ replicas wait)\b": r"\1s",
    r"(?<=give no access \()[^)]+": lambda found: re.sub(
        r"([\w-]+): (\d+)", lambda kind: counted(int(kind[2]), kind[1]), found[0]
    ),
    r"\bon 0 of 0 nodes": "on no node",
    # One thing in one wording.
    r"(named '[^A-Z']+') \(case is ignored\)": r"\1",
    r"(is paused on [^:]+): paused by ": r"\1, by ",
    r"rolled back[;:] taken back by ": "rolled back by ",
    r"\btaken back by ": "rolled back by ",
    r"(?<= lacks )tasks\b": "nodes",
    r"\bleft behind: ": "missing: ",
    r"\bspec (\d+)\b": r"settings v\1",
    "no service uses it yet": "no running task uses it yet",
    "has this spec already": "has these settings already",
}


def reword(message: str) -> str:
    """Return `message` as people should read it, such as "1 hour" for "1 hours"."""
    parts = re.split("(`[^`]*`)", message)
    for pattern, replacement in _RULES.items():
        parts[::2] = [re.sub(pattern, replacement, part) for part in parts[::2]]
    return "".join(parts)
