"""Prints a summary of the settings that a command added, removed or changed.

On a terminal, the summary goes to standard output. If standard output is a pipe, which a program
may be parsing, the summary goes to standard error. `-q` and `--format json` suppress the summary.
"""

import shlex
import sys
from argparse import Namespace
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, TypedDict

from strongroom.cluster.client.cluster_flag import CLUSTER_FLAG
from strongroom.cluster.client.output import clear_progress, is_for_people, warn
from strongroom.cluster.protocol.printable import printable

type Value = str | tuple[str, ...]
"""A setting's value. Tuples are compared but never shown, since they may hold a password."""
type Entries = Mapping[str, Mapping[str, Value]]
"""An object's settings by category and name, such as `{"label": {"env": "prod"}}`."""

_FILES: Final = frozenset({"secret", "config"})
"""The setting categories whose entries are reported as "attached" or "detached".

The audit log uses the same words. Entries of other categories are "added" or "removed".
"""
_BEFORE_VALUE: Final = {"label": "=", "member": ":", "group": ":", "grant": ":"}


class Difference(TypedDict):
    """A group of similar changes to an object's settings, such as all the added labels."""

    change: str
    """How the entries changed: `added`, `attached`, `removed`, `detached` or `changed`."""
    kind: str
    entries: list[str]


def compare(before: Entries, after: Entries) -> list[Difference]:
    """Return the differences between an object's settings before and after a change.

    `before` and `after` must have the same top-level keys.
    """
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
    """Format a setting for display, such as `env=prod` or `env=dev -> prod`.

    `kind` is the setting's category, such as "label". For a changed setting, pass the old value and
    then the new value.
    """
    texts = [value for value in values if isinstance(value, str)]
    if not any(texts):
        return name
    if kind in _FILES:
        return f"{name} ({' -> '.join(text or 'defaults' for text in texts)})"
    return name + _BEFORE_VALUE.get(kind, " ") + " -> ".join(texts)


def describe(differences: Sequence[Difference], replaced: Collection[str] = ()) -> list[str]:
    """Return a line of text for each difference.

    `replaced` names the flags, such as "label", with which the user replaced a whole list. That can
    remove entries by surprise, so the line about them suggests `--label-add`.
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
    """Return whether to print the summary of changes. `-q` and JSON output suppress it."""
    return args.format == "table" and not args.quiet


def print_changes(args: Namespace, lines: Sequence[str]) -> None:
    """Print a summary of changed settings; on a terminal, long lines are wrapped, never cut."""
    for line in lines if is_wanted(args) else ():
        if is_for_people(args):
            from strongroom.cluster.client.terminal import Span, Tone, write_wrapped

            heading, colon, entries = line.partition(": ")
            tone = Tone.WARN if heading.startswith(("removed", "detached")) else Tone.PLAIN
            write_wrapped(Span(heading + colon, tone), entries, indent="  ")
        else:
            warn(line)


def print_undo(args: Namespace, words: Sequence[str]) -> None:
    """Print the command that undoes the change; `words` are its noun, verb and arguments.

    An argument can be any text, such as a shell script. So unlike a message, the line is neither
    wrapped nor searched for times and commands.
    """
    if not is_wanted(args):
        return
    verb = shlex.join(("strongroom", *words[:2]))
    flag = CLUSTER_FLAG.get().add_to_line(verb).removeprefix(verb)
    line = printable(f"to undo: {shlex.join(('strongroom', *words))}{flag}")
    clear_progress()
    if is_for_people(args):
        sys.stdout.write(f"{line}\n")
    else:
        sys.stderr.write(f"strongroom: {line}\n")
