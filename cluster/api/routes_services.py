"""`/v1/services`: services and their tasks; `/v1/service-ids`, `/v1/service-names`; and
`/v1/rollouts`, which shows rollouts and pauses, resumes or rolls them back.
"""

from typing import Final

from strongroom.cluster.api.edge import Edge, long_poll
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.rollouts import RolloutActions, RolloutStatus
from strongroom.cluster.control.operations.services import Services
from strongroom.cluster.control.pages import Paging
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.protocol.api import rollouts as rollouts_api
from strongroom.cluster.protocol.api import services as api
from strongroom.cluster.protocol.api.service_specs import ServiceDraft
from strongroom.cluster.protocol.service_ids import IdRange

PAUSE_PER_TASK_S: Final = 1e-4
"""Pause per task between two reads of a long poll: about six times what the read takes."""


def routes(edge: Edge, services: Services) -> Router:
    """Return the routes on services."""
    router = Router(edge)

    @router.write(api.create_service)
    async def create_service(
        context: RequestContext, *, body: ServiceDraft
    ) -> Result[api.ServiceChanged]:
        return await services.create(context, body)

    @router.read(api.list_services)
    async def list_services(
        principal: Principal, *, limit: int | None = None, after: str = ""
    ) -> api.ServiceList:
        page = services.list(principal, Paging(limit, after))
        return {"services": page.entries, **page.continuation()}

    @router.read(api.inspect_service)
    async def inspect_service(principal: Principal, name: str) -> api.Service:
        return services.inspect(principal, name)

    @router.write(api.update_service)
    async def update_service(
        context: RequestContext, name: str, *, body: api.ServiceUpdate, skip_same: bool = False
    ) -> Result[api.ServiceChanged]:
        return await services.update(
            context, name, body.spec, body.expected_spec_number, skip_same=skip_same
        )

    @router.write(api.roll_back_service)
    async def roll_back_service(context: RequestContext, name: str) -> Result[api.ServiceChanged]:
        return await services.rollback(context, name)

    @router.write(api.remove_service)
    async def remove_service(
        context: RequestContext, name: str, *, keep_name: bool = True
    ) -> Result[api.ServiceRemoved]:
        return await services.remove(context, name, keep_name=keep_name)

    @router.read(api.list_tasks)
    async def list_tasks(principal: Principal, name: str) -> api.TaskList:
        return {
            "tasks": services.tasks(principal, name),
            "ended": services.ended_tasks(principal, name),
            "waiting": services.waiting(principal, name),
            "held": services.held_containers(principal, name),
        }

    @router.read(api.show_service_ids)
    async def show_service_ids(principal: Principal) -> api.ServiceIds:
        return services.ids.show(principal)

    @router.write(api.change_service_ids)
    async def change_service_ids(
        context: RequestContext, *, body: api.ServiceIdsChange
    ) -> Result[api.ServiceIds]:
        return await services.ids.change(context, IdRange(body.first, body.last))

    @router.read(api.list_service_names)
    async def list_service_names(
        principal: Principal, *, limit: int | None = None, after: str = ""
    ) -> api.ReservedNameList:
        page = services.names.list(principal, Paging(limit, after))
        return {"names": page.entries, **page.continuation()}

    @router.write(api.release_service_name)
    async def release_service_name(context: RequestContext, name: str) -> Result[api.NameReleased]:
        return await services.names.give_up(context, name)

    return router


def rollout_routes(edge: Edge, rollouts: RolloutStatus, actions: RolloutActions) -> Router:
    """Return the routes on rollouts."""
    router = Router(edge)

    @router.read(rollouts_api.list_rollouts)
    async def list_rollouts(principal: Principal) -> rollouts_api.RolloutList:
        return {"rollouts": rollouts.list(principal)}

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
            return await long_poll(
                edge.store.view,
                lambda: rollouts.inspect(edge.current(principal), rollout_id, since),
                is_over,
                wait,
                _rest_s,
            )

    @router.write(rollouts_api.pause_rollout)
    async def pause_rollout(
        context: RequestContext, rollout_id: str
    ) -> Result[rollouts_api.RolloutChanged]:
        return await actions.pause(context, rollout_id)

    @router.write(rollouts_api.resume_rollout)
    async def resume_rollout(
        context: RequestContext, rollout_id: str
    ) -> Result[rollouts_api.RolloutChanged]:
        return await actions.resume(context, rollout_id)

    @router.write(rollouts_api.roll_back_rollout)
    async def roll_back_rollout(
        context: RequestContext, rollout_id: str
    ) -> Result[rollouts_api.RolloutChanged]:
        return await actions.rollback(context, rollout_id)

    return router


def _rest_s(progress: rollouts_api.RolloutProgress) -> float:
    """Return the pause before the next read, so that one read covers many reports: its cost grows
    with the number of tasks."""
    return PAUSE_PER_TASK_S * progress["total"]
