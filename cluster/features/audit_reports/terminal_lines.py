"""Prints audit entries in a readable form for a terminal."""

from strongroom.cluster.client import readable
from strongroom.cluster.client.output import cell
from strongroom.cluster.client.terminal import Span, Tone, write_wrapped
from strongroom.cluster.protocol.api.audit import AuditLogEntry


def print_legend() -> None:
    """Print a note on the time zone, and on how to see more detail."""
    legend = "Times are in UTC; `--format table` adds milliseconds and request ids."
    write_wrapped(Span(legend, Tone.FAINT))


def print_entry(entry: AuditLogEntry) -> None:
    """Print an audit entry's time, caller, action and resource. Refused requests are marked."""
    times = entry.get("count", 1)
    write_wrapped(
        Span("" if entry.get("allowed") is True else "REFUSED", Tone.BAD),
        readable.who(entry.get("caller")),
        Span(cell(entry.get("action")), Tone.STRONG),
        cell(entry.get("resource")),
        f"{times} times" if times > 1 else "",
        f"({entry['detail']})" if entry.get("detail") else "",
        first=Span(f"{readable.exact_time(entry['at'])}  ", Tone.FAINT),
        indent="    ",
    )
