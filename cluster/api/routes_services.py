"""`/v1/services`: services, their tasks and logs; `/v1/service-ids`, `/v1/service-names`; and
`/v1/rollouts`, which shows rollouts and pauses, resumes or rolls them back.
"""

import math
from collections.abc import Mapping
from typing import Annotated, Final

import msgspec
from fastapi import Query, Request
from starlette.responses import Response

from strongroom.cluster.api.application import Router
from strongroom.cluster.api.edge import Edge, decoded, long_poll
from strongroom.cluster.control.operations.rollouts import RolloutActions, RolloutStatus
from strongroom.cluster.control.operations.service_logs import NODES, ServiceLogs
from strongroom.cluster.control.operations.services import Services
from strongroom.cluster.control.pages import Paging
from strongroom.cluster.control.requests import JSON
from strongroom.cluster.control.rules.service_draft import ServiceDraft
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.ids import is_id
from strongroom.cluster.protocol.service_ids import IdRange

Cursors = Annotated[list[str] | None, Query(max_length=16 * NODES)]
"""More than one manager's nodes: clients may send the cursors of all nodes to each manager."""
Names = Annotated[list[str] | None, Query(max_length=NODES)]
WAIT_LIMIT_S = 30.0
"""The longest time of a long poll; the client repeats it."""
PAUSE_PER_TASK_S: Final = 1e-4
"""Pause per task between two reads of a long poll: about six times what the read takes."""


def log_routes(edge: Edge, logs: ServiceLogs) -> Router:
    """Return the route of services' output."""
    router = Router(prefix="/v1", tags=["services"])

    @router.get("/services/{name}/logs")
    async def read_logs(
        request: Request, name: str, tail: int = 100, after: Cursors = None, node: Names = None
    ) -> Response:
        """Show the last lines that a service printed under `strongroom-agent exec`. They are from
        nodes connected to this manager; `elsewhere` names the managers of the others. With
        `after` (NODE_ID:CURSOR from an earlier answer), show only newer lines. The output is not
        stored."""
        principal = await edge.principal(request)
        cursors = dict(_cursor(text) for text in after or ())
        answer = await logs.read(principal, name, tail=tail, after=cursors, nodes=node or ())
        return edge.answer(answer)

    return router


def _cursor(text: str) -> tuple[str, float]:
    node_id, _, number = text.partition(":")
    try:
        cursor_s = float(number)
    except ValueError:
        cursor_s = math.nan
    if not is_id(node_id) or not math.isfinite(cursor_s):
        raise InvalidRequest("a cursor has the form NODE_ID:SECONDS, from an earlier answer")
    return node_id, cursor_s


class ServiceUpdate(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A service's new spec; with `expected_spec_number`, refused if the current spec has another
    number."""

    spec: ServiceDraft
    expected_spec_number: int | None = None


class ServiceIdsChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The uids and gids that services may have, from `first` to `last`."""

    first: int
    last: int


def routes(edge: Edge, services: Services) -> Router:
    """Return the routes on services."""
    router = Router(prefix="/v1", tags=["services"])

    @router.post("/services", status_code=201)
    async def create_service(request: Request) -> Response:
        """Create a service; its tasks are placed afterwards."""
        context = await edge.context(request)
        return edge.answer(await services.create(context, await decoded(request, ServiceDraft)))

    @router.get("/services")
    async def list_services(
        request: Request, limit: int | None = None, after: str = ""
    ) -> Response:
        """List services; pages as in `GET /v1/secrets`."""
        page = services.list(await edge.principal(request), Paging(limit, after))
        return edge.answer(page.answer("services"))

    @router.get("/services/{name}")
    async def inspect_service(request: Request, name: str) -> Response:
        """Show a service's spec and its previous one."""
        return edge.answer(services.inspect(await edge.principal(request), name))

    @router.put("/services/{name}")
    async def update_service(request: Request, name: str, skip_same: bool = False) -> Response:
        """Replace a service's spec; the previous one is kept. With `skip_same`, the same spec again
        changes nothing: the answer has `unchanged`, and no rollout."""
        context = await edge.context(request)
        update = await decoded(request, ServiceUpdate)
        answer = await services.update(
            context, name, update.spec, update.expected_spec_number, skip_same=skip_same
        )
        return edge.answer(answer)

    @router.post("/services/{name}/rollback")
    async def roll_service_back(request: Request, name: str) -> Response:
        """Swap a service's spec with the previous one."""
        return edge.answer(await services.rollback(await edge.context(request), name))

    @router.delete("/services/{name}")
    async def remove_service(request: Request, name: str, keep_name: bool = True) -> Response:
        """Remove a service and its tasks; its name stays reserved for its labels, unless
        `keep_name` is false."""
        context = await edge.context(request)
        return edge.answer(await services.remove(context, name, keep_name=keep_name))

    @router.get("/services/{name}/tasks")
    async def list_tasks(request: Request, name: str) -> Response:
        """Show, per task, the versions desired and mounted, and since when; recently ended tasks
        with the reason; why other tasks have no node; and containers that wait for its files."""
        principal = await edge.principal(request)
        return edge.answer(
            {
                "tasks": services.tasks(principal, name),
                "ended": services.ended_tasks(principal, name),
                "waiting": services.waiting(principal, name),
                "held": services.held_containers(principal, name),
            }
        )

    @router.get("/service-ids")
    async def show_service_ids(request: Request) -> Response:
        """Show the range of uids and gids for services."""
        return edge.answer(services.ids.show(await edge.principal(request)))

    @router.put("/service-ids")
    async def change_service_ids(request: Request) -> Response:
        """Change the range of uids and gids; existing services keep theirs."""
        context = await edge.context(request)
        asked = await decoded(request, ServiceIdsChange)
        return edge.answer(await services.ids.change(context, IdRange(asked.first, asked.last)))

    @router.get("/service-names")
    async def list_service_names(
        request: Request, limit: int | None = None, after: str = ""
    ) -> Response:
        """List the reserved names of removed services and their labels; pages as in
        `GET /v1/secrets`."""
        page = services.names.list(await edge.principal(request), Paging(limit, after))
        return edge.answer(page.answer("names"))

    @router.delete("/service-names/{name}")
    async def give_service_name_up(request: Request, name: str) -> Response:
        """Free the name of a removed service for all operators."""
        return edge.answer(await services.names.give_up(await edge.context(request), name))

    return router


def rollout_routes(edge: Edge, rollouts: RolloutStatus, actions: RolloutActions) -> Router:
    """Return the routes on rollouts."""
    router = Router(prefix="/v1/rollouts", tags=["rollouts"])

    @router.get("")
    async def list_rollouts(request: Request) -> Response:
        """List rollouts, newest first; finished ones are deleted after some time."""
        return edge.answer({"rollouts": rollouts.list(await edge.principal(request))})

    @router.get("/{rollout_id}")
    async def inspect_rollout(
        request: Request,
        rollout_id: str,
        wait: Annotated[float, Query(ge=0, le=WAIT_LIMIT_S)] = 0.0,
        after: Annotated[int | None, Query(ge=0)] = None,
    ) -> Response:
        """Show a rollout's progress. With `wait`, answer when it is complete or paused, or after so
        many seconds; with `after` too, a rollout by steps is also answered as soon as its `step` is
        a different one."""
        principal = await edge.principal(request)

        def is_over(progress: Mapping[str, JSON]) -> bool:
            stepwise = progress["policy"] is not None and after is not None
            return bool(progress["done"]) or (stepwise and progress["step"] != after)

        with edge.waiting(principal, wait):
            found = await long_poll(
                edge.store.view,
                lambda: rollouts.inspect(principal, rollout_id),
                is_over,
                wait,
                _rest_s,
            )
        return edge.answer(found)

    @router.post("/{rollout_id}/pause")
    async def pause_rollout(request: Request, rollout_id: str) -> Response:
        """Release to no more tasks until it is resumed."""
        return edge.answer(await actions.pause(await edge.context(request), rollout_id))

    @router.post("/{rollout_id}/resume")
    async def resume_rollout(request: Request, rollout_id: str) -> Response:
        """Continue a paused rollout; failed tasks are tried again."""
        return edge.answer(await actions.resume(await edge.context(request), rollout_id))

    @router.post("/{rollout_id}/rollback")
    async def roll_rollout_back(request: Request, rollout_id: str) -> Response:
        """Undo what an unfinished rollout has changed so far, for all tasks at once."""
        return edge.answer(await actions.rollback(await edge.context(request), rollout_id))

    return router


def _rest_s(progress: Mapping[str, JSON]) -> float:
    """Return the pause before the next read, so that one read covers many reports: its cost grows
    with the number of tasks."""
    total = progress["total"]
    return PAUSE_PER_TASK_S * total if isinstance(total, int) else 0.0
