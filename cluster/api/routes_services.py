"""The API routes for services, their tasks, and rollouts.

Services are under `/v1/services`, `/v1/service-ids` and `/v1/service-names`. The routes under
`/v1/rollouts` show, pause, resume and roll back rollouts.
"""

from typing import Final

from strongroom.cluster.api.edge import Edge, long_poll
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.rollouts import RolloutActions, RolloutStatus
from strongroom.cluster.control.operations.services import Services
from strongroom.cluster.control.pages import Paging
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext, Requests, Result
from strongroom.cluster.protocol.api import rollouts as rollouts_api
from strongroom.cluster.protocol.api import services as api

PAUSE_PER_TASK_S: Final = 1e-4
"""The time that each task adds to the pause between two progress checks of a rollout.

With this value, the pause is about six times as long as a check.
"""


def routes(edge: Edge, services: Services) -> Router:
    """Return the API routes that manage services."""
    router = Router(edge)
    router.write(api.create_service)(services.create)

    @router.read(api.list_services)
    async def list_services(
        principal: Principal, *, limit: int | None = None, after: str = ""
    ) -> api.ServiceList:
        page = services.list(principal, Paging(limit, after))
        return {"services": page.entries, **page.continuation()}

    router.read(api.inspect_service)(services.inspect)

    @router.write(api.update_service)
    async def update_service(
        context: RequestContext,
        name: str,
        *,
        body: api.ServiceUpdate,
        skip_same: bool | None = None,  # noqa: ARG001  # only managers of 0.9.0 need it
    ) -> Result[api.ServiceChanged]:
        return await services.update(context, name, body.spec, body.expected_spec_number)

    router.write(api.roll_back_service)(services.rollback)
    router.write(api.remove_service)(services.remove)
    router.read(api.list_tasks)(services.list_tasks)
    router.read(api.show_service_ids)(services.ids.show)
    router.write(api.change_service_ids)(services.ids.change)
    router.read(api.list_service_names)(services.names.list)
    router.write(api.release_service_name)(services.names.give_up)
    return router


def rollout_routes(edge: Edge, requests: Requests) -> Router:
    """Return the API routes that show, pause, resume and roll back rollouts."""
    rollouts, actions = RolloutStatus(requests), RolloutActions(requests)
    router = Router(edge)
    router.read(rollouts_api.list_rollouts)(rollouts.list)

    @router.read(rollouts_api.inspect_rollout)
    async def inspect_rollout(
        principal: Principal,
        rollout_id: str,
        *,
        wait: float = 0.0,
        after: int | None = None,
        changes: bool = False,
    ) -> rollouts_api.RolloutProgress:
        since = after if changes else None

        def is_over(progress: rollouts_api.RolloutProgress) -> bool:
            stepwise = progress["policy"] is not None and after is not None
            return progress["done"] or (stepwise and progress["step"] != after)

        async with edge.waiting(principal, wait):
            progress = await long_poll(
                edge.store.view,
                lambda: rollouts.inspect(edge.current(principal), rollout_id, since),
                is_over,
                wait,
                _rest_s,
            )
        rollouts.add_wait(principal, progress)
        return progress

    router.write(rollouts_api.pause_rollout)(actions.pause)
    router.write(rollouts_api.resume_rollout)(actions.resume)
    router.write(rollouts_api.roll_back_rollout)(actions.rollback)
    return router


def _rest_s(progress: rollouts_api.RolloutProgress) -> float:
    """Return how long a long poll waits before it checks a rollout's progress again.

    Without a pause, every report from a node would trigger a check. A larger rollout gets a longer
    pause, because it costs more to check.
    """
    return PAUSE_PER_TASK_S * progress["total"]
