"""Checks whether a service has all its files on this node, and explains why any are missing."""

from collections.abc import Callable, Iterable

from strongroom.agent.mounts.table import MountTable
from strongroom.agent.session.detached import list_targets
from strongroom.agent.session.session import Session
from strongroom.cluster.protocol import wire


class Deliveries:
    """Compares the files that the managers assigned to this node with the mounted files."""

    def __init__(
        self,
        table: MountTable,
        session: Session,
        may_serve: Callable[[wire.FileSpec], bool],
        get_connection_failure: Callable[[], str],
    ) -> None:
        """Store the objects that show whether a service's files have been delivered.

        `session` knows which files are assigned, and `table` knows which are mounted. `may_serve`
        returns False for a file whose lease has expired. `get_connection_failure` returns why no
        manager could be reached, or an empty string.
        """
        self._table = table
        self._session = session
        self.may_serve = may_serve
        self._get_connection_failure = get_connection_failure
        self._errors: dict[str, str] = {}

    @property
    def is_in_session(self) -> bool:
        """Whether the agent is connected to a manager, and so can receive files."""
        return self._session.is_synced

    @property
    def is_connecting(self) -> bool:
        """Whether the agent is still connecting to a manager, with no failed attempt so far."""
        return not self.is_in_session and not self._get_connection_failure()

    def find_assignment(self, name: str) -> wire.ServiceAssignment | None:
        """Return the latest assignment received for the service `name`, or None.

        The assignment's files may not be mounted yet.
        """
        return next(
            (service for service in self._session.assigned.values() if service.name == name), None
        )

    def record_results(self, results: Iterable[wire.ServiceResult]) -> None:
        """Remember each service's error, if any, from the latest update of the services' files."""
        self._errors = {result.service_id: result.error for result in results if result.error}

    def explain_missing(self, name: str) -> str:
        """Return why the service `name` lacks files on this node, and what the user can do.

        Returns an empty string if no file is missing.
        """
        assigned = self.find_assignment(name)
        if assigned is not None and self._has_all_files(assigned):
            return ""
        if not self.is_in_session:
            is_mounted = assigned is not None and assigned.service_id in self._table.mounted
            state = "has no files on this node"
            if is_mounted and assigned is not None and self._has_lapsed(assigned):
                state = "lost files at the end of their lease"
            elif is_mounted:
                state = "lacks files on this node"
            return f"service {name} {state}, and {self._explain_no_session()}"
        if assigned is None:
            return (
                f"service {name} does not exist or is not placed on this node; check the volume's"
                f" option service, and `strongroom service ps {name}`"
            )
        reason = self._errors.get(assigned.service_id) or assigned.fault
        if not reason and not all(map(self.may_serve, assigned.files)):
            reason = "their lease has ended, and the managers have not renewed it"
        reason = reason or "they have not arrived yet"
        return f"service {name} lacks files: {reason}; see `strongroom service ps {name}`"

    def _explain_no_session(self) -> str:
        if failure := self._get_connection_failure():  # it has the advice for its cause
            return f"no manager is reachable ({failure})"
        return "no manager is reachable; start the managers, or run `strongroom unlock`"

    def _has_all_files(self, assigned: wire.ServiceAssignment) -> bool:
        """Return whether all files of a service are mounted, and none has an expired lease.

        An earlier version of a file counts too, because a service runs on with it after a failed
        update.
        """
        mounted = self._table.mounted.get(assigned.service_id)
        if mounted is None or self._has_lapsed(mounted):
            return False
        return list_targets(assigned) <= list_targets(mounted)

    def _has_lapsed(self, service: wire.ServiceAssignment) -> bool:
        is_complete = self._table.mount_of(service.service_id).is_complete
        return not (is_complete and all(map(self.may_serve, service.files)))
