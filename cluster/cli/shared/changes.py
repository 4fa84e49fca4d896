"""Names what a command added to an object, removed from it and changed in it.

A person at a terminal reads this in the result. In a pipe it goes to standard error, because
programs read standard output; `-q` and JSON leave it out.
"""

from argparse import Namespace
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, TypeAlias, TypedDict

from strongroom.cluster.cli.shared.printed_commands import PrintedCommands
from strongroom.cluster.client.output import is_for_people, say, warn

Value: TypeAlias = str | tuple[str, ...]
"""A setting's value. Tuples are compared but never shown, since they may hold a password."""
Entries: TypeAlias = Mapping[str, Mapping[str, Value]]
"""An object's entries: for each kind, such as `label`, the value of each name."""

_FILES: Final = frozenset({"secret", "config"})
"""The kinds whose changes are called "attached" and "detached", as in the audit log."""
_BEFORE_VALUE: Final = {"label": "=", "member": ":", "group": ":", "grant": ":"}


class Difference(TypedDict):
    """The entries of one kind that changed in the same way."""

    change: str
    """`added` or `attached`, `removed` or `detached`, or `changed`."""
    kind: str
    entries: list[str]


def compare(before: Entries, after: Entries) -> list[Difference]:
    """Return the differences between two states of an object, which have the same kinds."""
    return [
        difference
        for kind in before
        for difference in _compare_kind(kind, before[kind], after[kind])
    ]


def _compare_kind(
    kind: str, old: Mapping[str, Value], new: Mapping[str, Value]
) -> Iterator[Difference]:
    added, removed = ("attached", "detached") if kind in _FILES else ("added", "removed")
    differing = [name for name in new if name in old and old[name] != new[name]]
    changes = {
        added: [_format_entry(kind, name, new[name]) for name in new if name not in old],
        removed: [_format_entry(kind, name, old[name]) for name in old if name not in new],
        "changed": [_format_entry(kind, name, old[name], new[name]) for name in differing],
    }
    for change, entries in changes.items():
        if entries:
            yield {"change": change, "kind": kind, "entries": entries}


def _format_entry(kind: str, name: str, *values: Value) -> str:
    """Return an entry with its value, or with its old and its new one."""
    texts = [value for value in values if isinstance(value, str)]
    if not any(texts):
        return name
    if kind in _FILES:
        return f"{name} ({' -> '.join(text or 'defaults' for text in texts)})"
    return name + _BEFORE_VALUE.get(kind, " ") + " -> ".join(texts)


def describe(differences: Sequence[Difference], replaced: Collection[str] = ()) -> list[str]:
    """Return a line for each difference.

    `replaced` names the kinds whose whole list was replaced by a flag; their removals get a hint.
    """
    lines = []
    for difference in differences:
        change, kind, entries = difference["change"], difference["kind"], difference["entries"]
        line = f"{change} {kind}{'s' if len(entries) > 1 else ''}: {', '.join(entries)}"
        if kind in replaced and change in {"removed", "detached"}:
            line += f" (--{kind} replaces the list; --{kind}-add extends it)"
        lines.append(line)
    return lines


def is_wanted(args: Namespace) -> bool:
    """Return whether changes should be printed, which is not the case with `-q` or JSON."""
    return args.format == "table" and not args.quiet


def print_changes(args: Namespace, lines: Sequence[str]) -> None:
    """Print the lines of `describe`. On a terminal they are wrapped, and no name is left out."""
    for line in lines if is_wanted(args) else ():
        if is_for_people(args):
            from strongroom.cluster.client.terminal import Span, Tone, write_wrapped

            heading, colon, entries = line.partition(": ")
            tone = Tone.WARN if heading.startswith(("removed", "detached")) else Tone.PLAIN
            write_wrapped(Span(heading + colon, tone), entries, indent="  ")
        else:
            warn(line)


def print_undo(args: Namespace, words: Sequence[str]) -> None:
    """Print the command that undoes the change; `words` are its arguments."""
    if is_wanted(args):
        line = f"to undo: {PrintedCommands(args.context).format(words)}"
        (say if is_for_people(args) else warn)(line)
