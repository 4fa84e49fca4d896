"""Protocols that let API routes call the running manager without importing its package."""

from typing import Protocol

from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext, Requests, Result
from strongroom.cluster.protocol.api.managers import Manager, RemovedManager
from strongroom.cluster.protocol.api.status import Status


class StatusSource(Protocol):
    """Reports the state of the cluster; see `manager/reporting/status.py`."""

    @property
    def requests(self) -> Requests:
        """The `Requests` object, which gives access to the manager's store and clock."""
        ...

    def check(self, principal: Principal) -> None:
        """Raise PermissionDenied unless `principal` may see the cluster's status."""
        ...

    async def read(self, principal: Principal) -> Status:
        """Return the cluster's status, limited to the parts that `principal` may see."""
        ...

    async def managers(self, principal: Principal) -> list[Manager]:
        """Return the managers and their states."""
        ...


class ManagerRemover(Protocol):
    """Removes managers from the cluster; see `manager/membership/admission.py`."""

    async def remove(
        self, context: RequestContext, name: str, *, wait: float = 0.0
    ) -> Result[RemovedManager]:
        """Record the removal of a manager. Raises NotFound, Conflict."""
        ...
