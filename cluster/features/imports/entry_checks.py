"""Checks the entries of `secret import` for the faults that show without a look at the cluster."""

from argparse import Namespace
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import Final

from strongroom.cluster.client import output
from strongroom.cluster.client.credentials import VALUE_LIMIT
from strongroom.cluster.features.imports.entries import STORE_WHOLE_FILE, Entry
from strongroom.cluster.features.imports.formats import is_doubtful
from strongroom.cluster.features.imports.names import secret_name
from strongroom.cluster.protocol.errors import InvalidName, InvalidRequest

SHOWN: Final = 20
"""The maximum number of problems or warnings to print."""


def name_entries(args: Namespace, entries: Sequence[Entry]) -> Mapping[str, Entry]:
    """Choose a secret name for each entry, and return the entries keyed by these names.

    Raises InvalidRequest for entries that cannot be imported, such as duplicate names and oversized
    values. Also raises it if the user asked for an entry that the input lacks.
    """
    # With --service, an empty prefix is how the default is turned off.
    if args.prefix == "" and not args.service:
        raise InvalidRequest("--prefix is empty; is a variable not set? For none, leave it out")
    prefix = prefix_of(args)
    problems = []
    named: dict[str, Entry] = {}
    first_entries: dict[str, Entry] = {}
    for entry in entries:
        try:
            name = secret_name(entry.key, prefix, keep=args.keep_names or entry.is_exported)
        except InvalidName as error:
            problems.append(f"{entry.where}: {error.message}")
            continue
        if len(entry.value) > VALUE_LIMIT:
            problems.append(f"{entry.where}: the value has more than {VALUE_LIMIT:,} bytes")
        # Managers ignore case in names.
        first = first_entries.setdefault(name.lower(), entry)
        if first is not entry:
            problems.append(_describe_collision(name, first, entry))
        named[name] = entry
    keys = {entry.key for entry in entries}
    # The error gives the position and not the text: a mistyped command line may have a value in
    # place of a KEY.
    missing = [str(place) for place, key in enumerate(args.keys, 1) if key not in keys]
    if missing:
        verb = "is" if len(missing) == 1 else "are"
        problems.append(
            f"{len(missing)} of the KEYs to import {verb} not in the file (KEY number "
            f"{', '.join(missing)}); case matters, and a key of a Kubernetes Secret is written "
            "SECRET-KEY, such as web-password"
        )
    refuse_if_any(problems)
    if not named:
        raise InvalidRequest(
            "the file has no values; if it is the right one, name its format with --from, or "
            + STORE_WHOLE_FILE
        )
    return named


def prefix_of(args: Namespace) -> str:
    """Return the text that precedes the name of each imported secret."""
    default = f"{args.service}-" if args.service else ""
    return default if args.prefix is None else str(args.prefix)


def _describe_collision(name: str, first: Entry, second: Entry) -> str:
    if first.namespace and second.namespace and first.namespace != second.namespace:
        return (
            f"{second.where}: namespace {second.namespace} gives {name} a value, as namespace "
            f"{first.namespace} does; import each namespace by itself: `kubectl get secrets -n "
            "NAMESPACE -o yaml | strongroom secret import - --prefix NAMESPACE-`"
        )
    earlier = "another entry there" if first.where == second.where else first.where
    step = "keep one" if first.key == second.key else "keep one, or name one of them as KEY"
    return f"{second.where}: gives {name} a value, as {earlier} does; {step}"


def warn_of_values(entries: Sequence[Entry]) -> None:
    """Warn of values that may not be the secret, and of those that `.env` parsers disagree on."""
    # One text for all forms: to name the form would show a part of the value, or all of it.
    warn_of_first(
        f"{entry.where}: {entry.key} may not be the secret itself: it looks like a placeholder, or "
        "like syntax for another program; it is imported anyway, so check it; see "
        "docs/how-to/imports.md#values-that-may-not-be-the-secret"
        for entry in entries
        if is_doubtful(entry)
    )
    warn_of_first(
        f"{entry.where}: {entry.key} has {entry.ambiguity} that python-dotenv or Node reads "
        "differently; it is imported as docker compose reads it, so try your program before you "
        "delete the file; see docs/how-to/imports.md#values-that-readers-disagree-on"
        for entry in entries
        if entry.ambiguity
    )


def warn_of_first(warnings: Iterable[str]) -> None:
    """Print up to `SHOWN` of the `warnings`, and the number of the others."""
    rest = iter(warnings)
    for warning in islice(rest, SHOWN):
        output.warn(warning)
    if more := sum(1 for _ in rest):
        output.warn(f"{more} more are like the lines above")


def refuse_if_any(problems: Sequence[str]) -> None:
    """If there are any `problems`, print up to `SHOWN` of them, and raise InvalidRequest."""
    if not problems:
        return
    for problem in problems[:SHOWN]:
        output.print_problem(problem)
    more = len(problems) - SHOWN
    raise InvalidRequest(
        f"nothing was imported; see the lines above{f' ({more} more are like them)' * (more > 0)}"
    )
