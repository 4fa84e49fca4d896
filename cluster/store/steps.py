"""How a write is described: as steps on records, which succeed or fail together.

Between reading a record and writing it, another request or manager may change it. So each step
carries the condition under which it was decided, and the engine checks all conditions in the
transaction that writes:

    step            condition                              effect
    Create          there is no such record                writes it
    Replace         it is unchanged since it was read      writes its new state
    Remove          it is unchanged since it was read      removes it
    Require         it is unchanged since it was read      none
    RequireAbsent   there is no such record                none

`stored` is the record as the view returned it, with the revision of its last write. For example, a
join is `Write((Replace(stored_token, spent_token), Create(node)))`. Of two joins that both read the
token's last use, only one can commit. The other gets StaleVersion.

These are plain values; `batch` turns them into a transaction.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain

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
    """Writes a new state of a record that is unchanged since it was read."""

    stored: Stored[Record]
    record: Record


class Remove(msgspec.Struct, frozen=True):
    """Removes a record that is unchanged since it was read."""

    stored: Stored[Record]


class Require(msgspec.Struct, frozen=True):
    """Requires that a record used in the decision is unchanged since it was read."""

    stored: Stored[Record]


class RequireAbsent(msgspec.Struct, frozen=True):
    """Requires that a record does not exist."""

    kind: Kind
    id: str


Step = Create | Replace | Remove | Require | RequireAbsent


@dataclass(frozen=True, slots=True)
class Share:
    """One caller's part of a write for several callers: its steps, and their audit entry."""

    steps: tuple[Step, ...]
    audit: AuditEntry


@dataclass(frozen=True, slots=True)
class Write:
    """Steps that are applied together or not at all, with their entries for the audit log."""

    steps: tuple[Step, ...] = ()
    audit: tuple[AuditEntry, ...] = ()
    """Stored in the same transaction. The first entry also lists the records that `steps` write. A
    write may have only entries, for example for a refused request."""
    guards: tuple[Compare, ...] = ()
    """Conditions that fail if this manager has lost a required duty (`Leadership.guard`)."""
    shares: tuple[Share, ...] = ()
    """Steps of several callers in one write, each with its own audit entry."""
    keyring: Keyring | None = None
    """A keyring to store in place of the current one, from which it is derived."""

    @property
    def all_steps(self) -> Iterator[Step]:
        """All steps, including those of the shares."""
        return chain(self.steps, *(share.steps for share in self.shares))
