"""The interfaces through which routes call the running manager, which they may not import."""

from typing import Protocol

from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext, Requests, Result
from strongroom.cluster.protocol.api.managers import Manager, RemovedManager
from strongroom.cluster.protocol.api.status import Status


class StatusSource(Protocol):
    """Reports the state of the cluster; see `manager/reporting/status.py`."""

    @property
    def requests(self) -> Requests:
        """The store and the clock that the status is read from."""
        ...

    def check(self, principal: Principal) -> None:
        """Raise PermissionDenied unless the caller may see the status."""
        ...

    async def read(self, principal: Principal) -> Status:
        """Return the status as the caller may see it."""
        ...

    async def managers(self, principal: Principal) -> list[Manager]:
        """Return the managers and their states."""
        ...


class ManagerRemover(Protocol):
    """Removes managers from the cluster; see `manager/membership/admission.py`."""

    async def remove(self, context: RequestContext, name: str) -> Result[RemovedManager]:
        """Record the removal of a manager. Raises NotFound, Conflict."""
        ...
