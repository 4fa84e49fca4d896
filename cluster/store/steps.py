"""Defines a write to the store as a list of steps that succeed or fail together.

After a record is read, another request or manager may change it. So each step has a precondition on
its record, and the engine checks all preconditions atomically with the write:

    step            condition                              effect
    Create          there is no such record                writes it
    Replace         it is unchanged since it was read      writes its new state
    Remove          it is unchanged since it was read      removes it
    Require         it is unchanged since it was read      none
    RequireAbsent   there is no such record                none

A step's `stored` argument is the record as the view returned it, with the revision of its last
write. For example, a node joins with `Write((Replace(stored_token, spent_token), Create(node)))`.
If two nodes compete for the last use of a join token, only one write commits. The other write fails
with StaleVersion.

The classes here only hold data. The module `batch` turns them into an engine transaction.
"""

from dataclasses import dataclass

import msgspec

from strongroom.cluster.engine.interface import Compare
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.tables import Stored


class Create(msgspec.Struct, frozen=True):
    """Writes a record that must not exist yet."""

    record: Record


class Replace(msgspec.Struct, frozen=True):
    """A step that replaces a record, and fails if the record has changed since it was read."""

    stored: Stored[Record]
    record: Record


class Remove(msgspec.Struct, frozen=True):
    """A step that removes a record, and fails if the record has changed since it was read."""

    stored: Stored[Record]


class Require(msgspec.Struct, frozen=True):
    """A step that writes nothing, but fails if a record has changed since it was read."""

    stored: Stored[Record]


class RequireAbsent(msgspec.Struct, frozen=True):
    """Requires that a record does not exist."""

    kind: Kind
    id: str


Step = Create | Replace | Remove | Require | RequireAbsent


@dataclass(frozen=True, slots=True)
class Write:
    """Steps that are applied together or not at all, with their entries for the audit log."""

    steps: tuple[Step, ...] = ()
    audit: tuple[AuditEntry, ...] = ()
    """The audit entries to store in the same transaction as the write.

    The first entry will also list the records that `steps` change. A write may have audit entries
    but no steps, for example to log a refused request.
    """
    guards: tuple[Compare, ...] = ()
    """Conditions that make the write fail if another manager has taken over the writer's duty.

    They come from `Leadership.guard`.
    """
    shared_audit: tuple[AuditEntry, ...] = ()
    """The audit entries of a write that combines several requests, such as many deliveries.

    The changed records belong to all of these requests, so none of the entries lists them.
    """
    keyring: Keyring | None = None
    """A new keyring to store with this write. It must be derived from the current keyring."""
