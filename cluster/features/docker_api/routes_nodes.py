"""The routes for `docker node`, which show managers and nodes as members of a Swarm.

`docker service update` lists the nodes while it waits. So an operator who may update a service
needs a list of nodes, even without the right to list them. Such an operator sees only the nodes of
the services that they can change. The details are limited to those in `service ps`.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, cast

from strongroom import __version__
from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.manager_interfaces import StatusSource
from strongroom.cluster.control.operations.nodes import Nodes
from strongroom.cluster.control.operations.services import Services
from strongroom.cluster.control.policy import Action, Principal, Resource, Role, in_reach, sees_all
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.features.docker_api import shapes
from strongroom.cluster.features.docker_api.filters import Filters
from strongroom.cluster.features.docker_api.lookup import check_version, only_match
from strongroom.cluster.features.docker_api.router import DockerRouter
from strongroom.cluster.protocol.api import docker as api
from strongroom.cluster.protocol.api.nodes import AvailabilityName, NodeChange
from strongroom.cluster.protocol.errors import InvalidRequest, NodeNotFound
from strongroom.cluster.protocol.labels import carries
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import Availability, Level, NodeRecord, NodeState

_FILTERS: Final = ("id", "name", "label", "node.label", "role", "membership")


@dataclass(frozen=True, slots=True)
class NodeLookup:
    """Finds the managers and nodes that an operator may see."""

    nodes: Nodes
    services: Services
    status: StatusSource

    async def list(self, principal: Principal) -> Sequence[api.DockerNode]:
        """Return the managers and nodes that `principal` may see, with the managers first."""
        if (of_tasks := self._list_by_tasks(principal)) is not None:
            return of_tasks
        nodes = [shapes.node(node) for node in self.nodes.list(principal)["nodes"]]
        return [*await self._managers(principal), *nodes]

    async def inspect(self, principal: Principal, text: str) -> api.DockerNode:
        """Return the node or manager with this id, name or id prefix. Raises NodeNotFound."""
        if (found := _find(self._list_by_tasks(principal) or (), text)) is not None:
            return found
        try:
            return shapes.node(self.nodes.inspect(principal, text))
        except NodeNotFound:
            if (found := _find(await self.list(principal), text)) is None:
                raise
            return found

    async def resolve_worker(self, principal: Principal, action: Action, text: str) -> str:
        """Resolve a Docker client's reference to a node, and return the node's name or id.

        `text` may also be just the start of an id. In that case, `principal` needs the right to
        perform `action`.

        Docker counts managers as nodes, and calls real nodes *workers*. Raises InvalidRequest if
        `text` identifies a manager.
        """
        requests = self.status.requests
        stored = requests.store.view.node_by_name(text) or requests.store.view.nodes.get(text)
        if stored is not None:
            return text
        requests.check(principal, action, Resource(Kind.NODE.value, text[:64]))
        found = await self.inspect(principal, text)
        if found["Spec"]["Role"] == "manager":
            raise InvalidRequest(
                "a manager has no labels and runs no tasks; see `strongroom manager --help`"
            )
        return found["Description"]["Hostname"]

    async def _managers(self, principal: Principal) -> Sequence[api.DockerNode]:
        return [
            shapes.manager(manager, __version__)
            for manager in await self.status.managers(principal)
        ]

    def _list_by_tasks(self, principal: Principal) -> Sequence[api.DockerNode] | None:
        """Return the nodes that run the services which the operator can change.

        This replaces the full list for the roles `deployer` and `member`, which cannot list nodes.
        Returns None for any other role, and for an operator who can change no service.
        """
        if principal.role not in {Role.DEPLOYER, Role.MEMBER}:
            return None
        own = [
            service["name"]
            for service in self.services.list(principal).entries
            if in_reach(principal, service["spec"]["labels"], Level.CONTROL)
        ]
        tasks = {
            task["node"]: task for name in own for task in self.services.tasks(principal, name)
        }
        return [shapes.node_of_task(tasks[name]) for name in sorted(tasks)] if own else None


def _find(nodes: Sequence[api.DockerNode], text: str) -> api.DockerNode | None:
    found = only_match(text, {node["ID"]: node["Description"]["Hostname"] for node in nodes})
    return next((node for node in nodes if node["ID"] == found), None)


def add_nodes(router: DockerRouter, edge: Edge, lookup: NodeLookup) -> None:
    """Add the routes for `docker node` to `router`."""
    view, nodes = edge.store.view, lookup.nodes

    @router.query(api.docker_list_nodes)
    async def list_nodes(principal: Principal, *, filters: str = "") -> list[api.DockerNode]:
        wanted = Filters(filters, _FILTERS)
        labels = (*wanted.of("label"), *wanted.of("node.label"))
        found = await lookup.list(principal)
        if not sees_all(principal) and (labels or wanted.of("membership")):
            raise InvalidRequest(
                "you see only the names of your tasks' nodes; filter by name or id"
            )
        entries = nodes.list(principal)["nodes"] if wanted.of("membership") else ()
        pending = {node["id"] for node in entries if node.get("waits_for_admission")}
        return [
            node
            for node in found
            if wanted.begins("id", node["ID"])
            and wanted.begins("name", node["Description"]["Hostname"])
            and wanted.matches("role", node["Spec"]["Role"])
            and wanted.matches("membership", "pending" if node["ID"] in pending else "accepted")
            and carries(node["Spec"]["Labels"], labels)
        ]

    @router.query(api.docker_inspect_node)
    async def inspect_node(principal: Principal, name: str) -> api.DockerNode:
        return await lookup.inspect(principal, name)

    @router.change(api.docker_update_node)
    async def update_node(
        context: RequestContext, name: str, *, body: api.DockerNodeUpdate, version: int = 0
    ) -> None:
        name = await lookup.resolve_worker(context.principal, Action.NODE_UPDATE, name)
        if body.Role != "worker":
            raise InvalidRequest("a node cannot become a manager; join one: `strongroom join`")
        if body.Availability not in set(Availability):
            raise InvalidRequest("the availability of a node is active or drain")
        labels = body.Labels or {}
        stored = view.node_by_name(name) or view.nodes.get(name)
        gone = sorted(stored.record.labels.keys() - labels.keys()) if stored is not None else ()

        def is_same(node: NodeRecord) -> None:
            check_version(version, shapes.index(node.labels, node.availability.value))

        availability = cast("AvailabilityName", body.Availability)
        change = NodeChange(add_labels=labels, remove_labels=gone, availability=availability)
        await nodes.update(context, name, change, only_if=is_same)

    @router.change(api.docker_remove_node)
    async def remove_node(context: RequestContext, name: str, *, force: bool = False) -> None:
        def is_down(node: NodeRecord) -> None:
            status = view.node_statuses.get(node.id)
            if not force and status is not None and status.record.state is NodeState.READY:
                raise InvalidRequest(f"node {node.name} is not down and can't be removed")

        name = await lookup.resolve_worker(context.principal, Action.NODE_REMOVE, name)
        await nodes.remove(context, name, is_down)
