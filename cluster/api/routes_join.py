"""Routes of the listener without client certificates (7444): joins, returns, trust bundle, health.

Anyone on the network can call them: bodies are small, rates are limited before any work, and a
caller proves itself by a join token or the key of an expired certificate. `Membership` is the
interface to the engine's members; `cluster.manager.membership.admission` implements it.
"""

from collections.abc import Callable
from typing import Final, Protocol

from fastapi import Request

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
from strongroom.cluster.seal.keyring import FIRST_FORMAT, NEWEST_FORMAT

Health = Callable[[], tuple[bool, str]]
"""Returns whether the manager is ready, and if not, why."""

_DIGITS: Final = 3


class Membership(Protocol):
    """Admits joining managers."""

    async def admit(
        self,
        request: api.ManagerJoinRequest,
        address: str,
        *,
        reads: int = NEWEST_FORMAT,
        etcd: str = "",
    ) -> api.ManagerEnrolment:
        """Return the reply to a joining manager; a repeated join gets the same one until it is
        complete.

        `reads`: the newest store format that it reads. `etcd`: the version of its etcd.
        """
        ...

    async def add_learner(self, principal: Principal, body: LearnerRequest) -> EngineMembers:
        """Add the caller's engine member as a learner; return `initial_cluster` and `added`.

        `body.fresh`: it has no data, even if the members know it already.
        """
        ...

    async def promote(self, principal: Principal) -> PromotedManager:
        """Make the caller's member a voter and its record active."""
        ...


def routes(
    enrolment: Enrolment,
    operators: Operators,
    membership: Membership,
    trust: NodeTrust,
    health: Health,
) -> Router:
    """Return the routes for callers without a certificate."""
    router = Router()
    router.anonymous(api.read_trust_bundle)(enrolment.read_bundle)

    @router.login(api.join_node)
    async def join_node(address: str, *, body: api.NodeJoinRequest) -> api.NodeEnrolment:
        token = JoinToken.parse(body.token)
        return await enrolment.join_node(token, body.csr, body.name, address)

    router.login(api.renew_expired_node)(enrolment.return_node)
    router.login(api.enrol_operator)(operators.enrol)

    @router.public(api.join_manager)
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
