"""The routes on port 7444, which require no client certificate.

They handle joins, the renewal of expired node certificates, the trust bundle and health checks.
Anyone on the network can call these routes, so body sizes and request rates are limited before any
other work. A client authenticates with a join token, or with the private key of its expired
certificate.

`Membership` is the interface for adding managers to etcd. `cluster.manager.membership.admission`
implements it.
"""

from collections.abc import Callable
from typing import Final, Protocol

from fastapi import Request

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router, client_address
from strongroom.cluster.control.operations.enrolment import Enrolment
from strongroom.cluster.control.operations.node_trust import NodeTrust
from strongroom.cluster.control.operations.operators import Operators
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import Result
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.api import enrolment as api
from strongroom.cluster.protocol.api import health as health_api
from strongroom.cluster.protocol.api.managers import EngineMembers, LearnerRequest, PromotedManager
from strongroom.cluster.protocol.store_format import FIRST_FORMAT, NEWEST_FORMAT

Health = Callable[[], tuple[bool, str]]
"""Returns whether the manager is ready, and if not, why."""

_DIGITS: Final = 3


class Membership(Protocol):
    """The interface for adding new managers to the cluster and to etcd."""

    async def admit(
        self,
        request: api.ManagerJoinRequest,
        address: str,
        *,
        reads: int = NEWEST_FORMAT,
        etcd: str = "",
    ) -> api.ManagerEnrolment:
        """Accept a new manager's join request, and return the data that it needs to join.

        Until the join is complete, a repeated request gets the same reply. `reads` is the newest
        store format that the new manager can read. `etcd` is the new manager's etcd version.
        """
        ...

    async def add_learner(self, principal: Principal, body: LearnerRequest) -> EngineMembers:
        """Add the calling manager to etcd as a learner, which is a member that cannot vote yet.

        Returns all members of etcd. `body.fresh` means that the caller has no etcd data: it is new,
        or it has lost its data.
        """
        ...

    async def promote(self, principal: Principal) -> PromotedManager:
        """Make the calling manager a voting member of etcd, and mark the manager as active."""
        ...


def routes(
    edge: Edge,
    enrolment: Enrolment,
    operators: Operators,
    membership: Membership,
    trust: NodeTrust,
    health: Health,
) -> Router:
    """Return the routes that need no client certificate, such as joins and health checks."""
    router = Router(edge)
    router.anonymous(api.read_trust_bundle)(enrolment.read_bundle)

    @router.login(api.join_node)
    async def join_node(address: str, *, body: api.NodeJoinRequest) -> api.NodeEnrolment:
        token = JoinToken.parse(body.token)
        return await enrolment.join_node(token, body.csr, body.name, address)

    router.login(api.renew_expired_node)(enrolment.return_node)
    router.login(api.enrol_operator)(operators.enrol)

    @router.login_with_request(api.join_manager)
    async def join_manager(
        request: Request, *, body: api.ManagerJoinRequest
    ) -> api.ManagerEnrolment:
        reads, etcd = _read_format(request), request.headers.get(api.ETCD_HEADER, "")
        return await membership.admit(body, client_address(request), reads=reads, etcd=etcd)

    add_health(router, health)
    router.login(api.spend_trust_token)(trust.spend_token)
    return router


def add_health(router: Router, health: Health) -> None:
    """Add the routes of health checks."""

    @router.public(health_api.check_liveness, head=True)
    async def check_liveness(_request: Request) -> health_api.Liveness:
        return {"live": True}

    @router.public(health_api.check_readiness, head=True)
    async def check_readiness(_request: Request) -> Result[health_api.Readiness]:
        is_ready, reason = health()
        return Result(200 if is_ready else 503, {"ready": is_ready, "reason": reason})


def _read_format(request: Request) -> int:
    text = request.headers.get(api.FORMAT_HEADER, "")
    return int(text) if text.isascii() and text.isdigit() and len(text) <= _DIGITS else FIRST_FORMAT
