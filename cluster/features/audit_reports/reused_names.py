"""Finds out whether the history of a secret includes an earlier secret of the same name. Pure.

The log is searched by name, and each secret counts its versions from 1. So "secret/db version 1"
can mean two values. The evidence of an earlier secret is its removal in the log, or its receipts,
which outlast a trim of the log.
"""

from collections.abc import Iterable
from contextlib import suppress

from strongroom.cluster.control.policy import Action
from strongroom.cluster.control.rules.delivery.receipts import secret_namesakes
from strongroom.cluster.protocol.errors import IntegrityError
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.view import View


class NameReuse:
    """Collects the evidence during one search of the audit log."""

    def __init__(self, resource: str) -> None:
        """`resource` is the search's filter. It names a secret as `secret/NAME` or `NAME`."""
        self._name = resource.removeprefix("secret/")
        self._was_removed = False

    def notice(self, entries: Iterable[AuditEntry]) -> None:
        """Look for the removal of a secret with the name, whether or not the search shows it."""
        removal = (Action.SECRET_REMOVE, f"secret/{self._name}", True)
        if self._name and any((e.action, e.resource, e.allowed) == removal for e in entries):
            self._was_removed = True

    def find_time(self, view: View) -> float | None:
        """Return when the present secret was created, or None if no earlier one is known."""
        with suppress(IntegrityError):  # the log must stay readable in a damaged store
            stored = view.secret_by_name(self._name) if self._name else None
            if stored is not None and (
                self._was_removed or secret_namesakes(view, stored.record.id, self._name)
            ):
                return stored.record.created_at
        return None
