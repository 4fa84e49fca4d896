"""The routes that list tasks for `docker service ps`, `node ps` and `stack ps`."""

from typing import Final

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.control.operations.services import Services
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.features.docker_api import shapes
from strongroom.cluster.features.docker_api.filters import Filters
from strongroom.cluster.features.docker_api.lookup import only_match
from strongroom.cluster.features.docker_api.router import DockerRouter
from strongroom.cluster.protocol.api import docker as api
from strongroom.cluster.protocol.api.services import Service, Task
from strongroom.cluster.protocol.errors import NotFound
from strongroom.cluster.store.view import View

_FILTERS: Final = (
    "id",
    "name",
    "label",
    "node",
    "service",
    "desired-state",
    "runtime",
    "_up-to-date",
)


def add_tasks(router: DockerRouter, edge: Edge, services: Services) -> None:
    """Add the Docker API routes that list and inspect tasks to `router`."""

    @router.query(api.docker_list_tasks)
    async def list_tasks(principal: Principal, *, filters: str = "") -> list[api.DockerTask]:
        return _list_tasks(edge.store.view, services, principal, Filters(filters, _FILTERS))

    @router.query(api.docker_inspect_task)
    async def inspect_task(principal: Principal, name: str) -> api.DockerTask:
        found = _list_tasks(edge.store.view, services, principal, Filters("", ()))
        tasks = {task["ID"]: task for task in found}
        task_id = only_match(name, {key: key for key in tasks})
        if task_id is None:
            raise NotFound("there is no such task; see `docker service ps`")
        return tasks[task_id]


def _list_tasks(
    view: View, services: Services, principal: Principal, wanted: Filters
) -> list[api.DockerTask]:
    """Return the tasks that match the filters in `wanted`.

    As in Swarm, the `label` filter applies to the labels of a task's service.
    """
    visible = services.list(principal, labels=wanted.of("label")).entries
    service_ids = wanted.select("service", {service["id"]: service["name"] for service in visible})
    found = [
        (service, task, shapes.task(task, service, slot))
        for service in visible
        if service["id"] in service_ids
        for slot, task in enumerate(services.tasks(principal, service["name"]), 1)
    ]
    nodes = {node.record.id: node.record.name for node in view.nodes.intact()}
    node_ids = wanted.select(
        "node", nodes | {task["node_id"]: task["node"] for _, task, _ in found}
    )
    return [
        _show_outdated_as_pending(shown, task, service) if wanted.of("_up-to-date") else shown
        for service, task, shown in found
        if task["node_id"] in node_ids
        and wanted.begins("id", shown["ID"])
        and wanted.begins("name", f"{service['name']}.{shown['Slot']}.{shown['ID']}")
        and wanted.matches("desired-state", shown["DesiredState"])
        and wanted.matches("runtime", "container")
    ]


def _show_outdated_as_pending(
    shown: api.DockerTask, task: Task, service: Service
) -> api.DockerTask:
    """Return `shown`, with the state `pending` if the task still has the service's old spec.

    `shown` is `task` after conversion to Docker's format.

    Hiding an outdated task would not work for a service that runs on every node. `docker service
    update` would see only updated tasks, and report success too early.
    """
    if shapes.is_up_to_date(task, service):
        return shown
    return {**shown, "Status": {**shown["Status"], "State": "pending"}}
