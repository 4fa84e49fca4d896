"""Writes: steps on records, each with the condition under which it was decided.

Plain values; `batch` turns them into compares and operations.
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
    """Some steps of a write, with an audit entry for exactly these steps."""

    steps: tuple[Step, ...]
    audit: AuditEntry


@dataclass(frozen=True, slots=True)
class Write:
    """Steps that are applied atomically, with their audit entries.

    `guards`: compares of the duties that the decision requires (`Leadership.guard`). A write
    without steps only stores its audit entries, for example for a refused request. The first entry
    records all `steps`.
    """

    steps: tuple[Step, ...] = ()
    audit: tuple[AuditEntry, ...] = ()
    guards: tuple[Compare, ...] = ()
    shares: tuple[Share, ...] = ()
    """Steps of several callers in one write, each with its own audit entry."""
    keyring: Keyring | None = None
    """Replaces the current keyring, from which it is derived."""

    @property
    def all_steps(self) -> Iterator[Step]:
        """All steps, including those of the shares."""
        return chain(self.steps, *(share.steps for share in self.shares))
