"""What `secret import` can do with an entry, as its planning and its execution both see it."""

import hashlib
import os
from argparse import Namespace
from enum import StrEnum
from typing import Final, NamedTuple

from strongroom.cluster.features.imports.entries import Entry
from strongroom.cluster.features.imports.imported_values import Value
from strongroom.cluster.protocol.api.secrets import Secret


class Plan(StrEnum):
    """What an import does with one entry. The enum's values are printed in the report."""

    CREATE = "new"
    ROTATE = "changed"
    KEEP = "unchanged"
    LEAVE = "not replaced"
    """The entry has not been edited since its import, but its secret has a newer value."""
    ROLLED_BACK = "rolled back"
    """The entry has not been edited since its import, whose rollout rolled the value back."""
    SKIP = "empty, left out"
    TEMPLATE = "template"
    REFUSE = "refused"
    """The entry stops the import before anything is stored."""


WRITES: Final = {Plan.CREATE: "created", Plan.ROTATE: "rotated"}
"""The plans that store a value, and the word that the report prints once they have."""


class Step(NamedTuple):
    """The planned action for one imported entry. `name` is the secret or template to write."""

    name: str
    entry: Entry
    plan: Plan
    secret: Secret | None = None
    """The secret of that name before the import, if there was one."""


def is_named(args: Namespace, entry: Entry) -> bool:
    """Return whether the user asks for this value even if it undoes a rotation.

    An export counts as such a request, because it is how a lost value is brought back.
    """
    return bool(args.rotate and (args.keys or entry.is_exported))


def value_of(args: Namespace, name: str, entry: Entry, *, is_new: bool = False) -> Value:
    """Return what is sent to the managers to compare or store `entry` as the secret `name`."""
    given = dict(args.label)
    own = (pair for pair in (entry.labels or {}).items() if pair[0] not in given)
    return Value(
        name,
        entry.value,
        is_new=is_new,
        labels=[f"{key}={item}" for key, item in (*own, *args.label)],
        confine=entry.confined_to,
        named=is_named(args, entry),
        as_read=entry.as_read,
        generator=entry.generator,
        length=entry.length,
        file=_identify_file(args.file),
    )


def _identify_file(name: str) -> bytes:
    # The path is not resolved: a project's `.env` is the same file in each of its checkouts.
    return hashlib.sha256(os.fsencode(os.path.normpath(name))).digest()[:8]
