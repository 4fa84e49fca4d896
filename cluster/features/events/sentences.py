"""Prints the cluster's events as readable sentences for a terminal."""

from collections.abc import Iterator
from typing import Final

from strongroom.cluster.client import readable
from strongroom.cluster.client.manager_names import ManagerNames
from strongroom.cluster.client.output import cell
from strongroom.cluster.client.terminal import Span, Tone, write_wrapped
from strongroom.cluster.protocol.api.events import Attributes, EventLine
from strongroom.cluster.protocol.printable import quote_as_text

_NO_TIME: Final = " " * len("2026-01-01 00:00:00")
"""Blanks that fill the time column for an event without a timestamp.

An event's timestamp comes from its audit entry. Some events, such as a change of a node's state,
have no audit entry.
"""


def print_event(event: EventLine, names: ManagerNames) -> None:
    """Print the time in UTC, and who did what, such as "secret db updated by operator/alice"."""
    kind, action, cause = event.get("type"), event.get("action"), event.get("cause")
    sentence = f"{kind} {event.get('name')} {action}d"
    if by := event.get("by"):
        sentence += f" by {names.insert_names(readable.who(by))}"
    if changes := ", ".join(_describe_changes(event.get("attributes", {}))):
        sentence += f": {quote_as_text(changes)}"
    how = f"({cause})" if cause and cause != f"{kind}.{action}" else ""
    time = readable.exact_time(event.get("at") or _NO_TIME)
    write_wrapped(sentence, Span(how, Tone.FAINT), first=Span(f"{time}  ", Tone.FAINT))


def _describe_changes(attributes: Attributes) -> Iterator[str]:
    for key, value in attributes.items():
        name, _, side = key.partition(".")
        words, old = name.replace("_", " "), attributes.get(f"{name}.old")
        if side == "old":
            continue
        if value in {None, ""}:
            yield f"no {words}"
        else:
            yield f"{words} from {old} to {value}" if old else f"{words} {cell(value)}"
