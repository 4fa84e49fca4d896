"""The routes of Docker's API that have a meaning here: secrets, configs, nodes, services, events.

Each calls the operation that `/v1` calls, with its authorisation and audit. Clients put a version
into the path, as in `/v1.41/secrets`, or none. What has no meaning answers 501 with the reason.
`docker events` follows the cluster's events, from now on or within a time.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Final

import msgspec
from fastapi import Request
from starlette.responses import PlainTextResponse, Response

from strongroom import __version__
from strongroom.cluster.api.docker import shapes
from strongroom.cluster.api.docker.router import (
    API_VERSION,
    HANDSHAKE,
    MIN_API_VERSION,
    DockerRouter,
)
from strongroom.cluster.api.docker.shapes import Filters
from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.error_map import json_response
from strongroom.cluster.api.manager_interfaces import StatusSource
from strongroom.cluster.api.peer import caller_of
from strongroom.cluster.api.router import Router
from strongroom.cluster.api.routes_events import HeldStream
from strongroom.cluster.control.callers import principal_of
from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.control.operations.configs import Configs
from strongroom.cluster.control.operations.events import EventFilter, Events
from strongroom.cluster.control.operations.nodes import Nodes
from strongroom.cluster.control.operations.secrets import Secrets
from strongroom.cluster.control.operations.services import Services
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.protocol.api import docker as api
from strongroom.cluster.protocol.api.events import EventLine
from strongroom.cluster.protocol.api.services import Service
from strongroom.cluster.protocol.errors import (
    ConfigInUse,
    Conflict,
    InvalidRequest,
    NodeNotFound,
    SecretInUse,
)
from strongroom.cluster.protocol.ids import is_id
from strongroom.cluster.protocol.labels import carries
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records import (
    Availability,
    ConfigRecord,
    NodeRecord,
    NodeState,
    SecretRecord,
    ServiceRecord,
)
from strongroom.cluster.store.view import Stored, Table
from strongroom.cluster.system import Clock

_CONTENT_FILTERS = ("id", "name", "names", "label")
_OBJECTS = ("secret", "config", "service", "node")
Contents = Table[SecretRecord] | Table[ConfigRecord]


PREFIXES: Final = ("", "/v1.{minor:int}")
_CONTAINERS: Final = "Strongroom runs no containers; ask the Docker engine of the node"
_ELSEWHERE: Final[Mapping[str, str]] = {
    "services": "services get files and run nothing here; see `strongroom service --help`",
    "swarm": "the cluster is managed with its own command; see `strongroom help`",
}
"""What to do instead of a call that has no meaning, by the first part of its path."""


def add_events(
    router: DockerRouter, edge: Edge, events: Events, places: FairSlots, clock: Clock
) -> None:
    """Add the route of events."""

    @router.events(api.docker_events)
    async def follow_events(
        request: Request, *, since: str = "", until: str = "", filters: str = ""
    ) -> HeldStream:
        principal = await edge.principal(request)
        caller = caller_of(request.scope)
        wanted = Filters(filters, ("type", "event", "scope", *_OBJECTS))
        names = [value for key in _OBJECTS for value in wanted.of(key)]
        reading = _Reading(
            events,
            lambda: principal_of(caller, edge.store.view),
            EventFilter.of(wanted.of("type"), wanted.of("event"), names),
            _seconds(since),
            _seconds(until),
            clock,
        )
        busy = "too many event streams are open; close one first"
        release_slot = places.acquire(principal, busy)
        try:
            lines = reading.lines(await reading.open())
        except BaseException:
            release_slot()
            raise
        return HeldStream(reading.encoded(lines), lines, release_slot, "application/json")


@dataclass(frozen=True, slots=True)
class _Reading:
    """The events that one request wants. Without times, these are the ones from now on."""

    events: Events
    who: Callable[[], Principal]
    wanted: EventFilter
    first_s: float | None
    last_s: float | None
    clock: Clock

    @property
    def _wants_past(self) -> bool:
        return self.first_s is not None or self.last_s is not None

    async def open(self) -> AsyncGenerator[EventLine, None]:
        """Return the first lines. Raises the refusals that are to be the response's status."""
        return await self.events.open(self.who, self.wanted, follow=not self._wants_past)

    async def lines(
        self, first: AsyncGenerator[EventLine, None]
    ) -> AsyncGenerator[EventLine, None]:
        """Yield the first lines and, if these were the past, all that come after it."""
        reached = None
        async with contextlib.aclosing(first):
            async for line in first:
                reached = line["revision"]
                yield line
        if self._is_over():
            return
        coming = await self.events.open(self.who, self.wanted, since=reached, follow=True)
        async with contextlib.aclosing(coming):
            while not self._is_over():
                try:
                    async with asyncio.timeout(self._left_s()):
                        line = await anext(coming)
                except (TimeoutError, StopAsyncIteration):
                    return
                yield line

    async def encoded(self, lines: AsyncGenerator[EventLine, None]) -> AsyncIterator[bytes]:
        """Yield the events as Docker's engine sends them, a line each."""
        at_s = 0.0
        async for line in lines:
            if "type" not in line:
                continue
            if line["at"] is not None:  # else about the time of the one before
                at_s = datetime.fromisoformat(line["at"]).timestamp()
            if (self.first_s or 0.0) <= at_s <= (self.last_s or at_s):
                yield msgspec.json.encode(shapes.event(line, at_s)) + b"\n"

    def _left_s(self) -> float | None:
        return None if self.last_s is None else self.last_s - self.clock.now_s()

    def _is_over(self) -> bool:
        left_s = self._left_s()
        return left_s is not None and left_s <= 0


def _seconds(text: str) -> float | None:
    """Return a time in Unix seconds; None for no text."""
    try:
        return float(text) if text else None
    except ValueError:
        raise InvalidRequest("times are seconds since 1970") from None


@dataclass(frozen=True, slots=True)
class DockerCases:
    """The operations that Docker's clients reach."""

    secrets: Secrets
    configs: Configs
    nodes: Nodes
    services: Services
    status: StatusSource
    events: Events
    event_places: FairSlots


def _is_template(body: api.DockerContentDraft) -> bool:
    """Return whether nodes insert secrets into it. Raises InvalidRequest for another driver."""
    name = _name_in(body.Templating)
    if name not in {"", "golang"}:
        raise InvalidRequest("the template driver is `golang`; there is no other")
    return bool(name)


def _name_in(driver: Mapping[str, object] | None) -> object:
    """Return the name of a driver. Docker's engine ignores the case of fields, and clients vary."""
    return next((one for key, one in (driver or {}).items() if key.lower() == "name"), "")


def routes(prefix: str, edge: Edge, cases: DockerCases) -> Router:
    """Return the routes below one of `PREFIXES`."""
    router = DockerRouter(edge, prefix)
    _add_engine(router, edge, cases)
    _add_secrets(router, edge, cases.secrets)
    _add_configs(router, edge, cases.configs)
    _add_nodes(router, edge, cases)
    _add_services(router, edge, cases.services)
    add_events(router, edge, cases.events, cases.event_places, cases.status.requests.clock)
    return router


def refusals(edge: Edge, cases: DockerCases) -> Router:
    """Return the route for all other calls with a version, to be tried last."""
    router = Router(in_schema=False)

    async def refuse(request: Request, path: str) -> Response:
        """Say why a call has no meaning here."""
        cases.status.check(await edge.principal(request))
        message = _ELSEWHERE.get(path.partition("/")[0], _CONTAINERS)
        return json_response({"message": message}, 501)

    methods = ["GET", "HEAD", "POST", "PUT", "DELETE"]
    router.add_api_route("/v1.{minor:int}/{path:path}", refuse, methods=methods)
    return router


def _add_engine(router: DockerRouter, edge: Edge, cases: DockerCases) -> None:
    @router.file(api.docker_ping, head=True)
    async def ping(request: Request) -> Response:
        cases.status.check(await edge.principal(request))
        return PlainTextResponse("OK", headers=HANDSHAKE)

    @router.query(api.docker_version)
    async def version(principal: Principal) -> api.DockerVersion:
        cases.status.check(principal)
        return {
            "Platform": {"Name": "Strongroom"},
            "Version": __version__,
            "ApiVersion": API_VERSION,
            "MinAPIVersion": MIN_API_VERSION,
            "Os": "linux",
            "Arch": "",
        }

    @router.query(api.docker_info)
    async def info(principal: Principal) -> api.DockerInfo:
        found = await cases.status.read(principal)
        view = edge.store.view
        for table in (view.managers, view.nodes, view.node_statuses):
            table.check()  # the status omits what is damaged, and Docker's response cannot
        return shapes.info(found, __version__)


def _add_secrets(router: DockerRouter, edge: Edge, secrets: Secrets) -> None:
    view = edge.store.view

    @router.change(api.docker_create_secret)
    async def create_secret(
        context: RequestContext, *, body: api.DockerContentDraft
    ) -> api.DockerId:
        if _name_in(body.Driver):
            raise InvalidRequest("values are stored here; there are no secret drivers")
        if _is_template(body):
            raise InvalidRequest("a secret is no template; a config is, and can insert secrets")
        value = SecretBytes(body.Data or b"")
        created = await secrets.create(context, body.Name, body.Labels or {}, value)
        return {"ID": created.body["id"]}

    @router.query(api.docker_list_secrets)
    async def list_secrets(principal: Principal, *, filters: str = "") -> list[api.DockerContent]:
        wanted = Filters(filters, _CONTENT_FILTERS)
        page = secrets.list(principal, labels=wanted.of("label"))
        return _filter_contents(map(shapes.content, page.entries), wanted)

    @router.query(api.docker_inspect_secret)
    async def inspect_secret(principal: Principal, name: str) -> api.DockerContent:
        return shapes.content(secrets.inspect(principal, _name_of(view.secrets, name)))

    @router.change(api.docker_update_secret)
    async def update_secret(
        context: RequestContext, name: str, *, body: api.DockerContentDraft, version: int = 0
    ) -> None:
        name = _name_of(view.secrets, name)
        await _replace_labels(context, secrets, name, view.secret_by_name, body, version)

    @router.change(api.docker_remove_secret)
    async def remove_secret(context: RequestContext, name: str) -> None:
        await _remove_content(context, secrets, _name_of(view.secrets, name))


def _add_configs(router: DockerRouter, edge: Edge, configs: Configs) -> None:
    view = edge.store.view

    @router.change(api.docker_create_config)
    async def create_config(
        context: RequestContext, *, body: api.DockerContentDraft
    ) -> api.DockerId:
        content = SecretBytes(body.Data or b"")
        created = await configs.create(
            context, body.Name, body.Labels or {}, content, is_template=_is_template(body)
        )
        return {"ID": created.body["id"]}

    @router.query(api.docker_list_configs)
    async def list_configs(principal: Principal, *, filters: str = "") -> list[api.DockerContent]:
        wanted = Filters(filters, _CONTENT_FILTERS)
        page = configs.list(principal, labels=wanted.of("label"))
        return _filter_contents(map(shapes.config, page.entries), wanted)

    @router.query(api.docker_inspect_config)
    async def inspect_config(principal: Principal, name: str) -> api.DockerContent:
        found = await configs.read(principal, _name_of(view.configs, name))
        return shapes.config(found, found["data"])

    @router.change(api.docker_update_config)
    async def update_config(
        context: RequestContext, name: str, *, body: api.DockerContentDraft, version: int = 0
    ) -> None:
        name = _name_of(view.configs, name)
        await _replace_labels(context, configs, name, view.config_by_name, body, version)

    @router.change(api.docker_remove_config)
    async def remove_config(context: RequestContext, name: str) -> None:
        await _remove_content(context, configs, _name_of(view.configs, name))


def _filter_contents(
    found: Iterable[api.DockerContent], wanted: Filters
) -> list[api.DockerContent]:
    return [
        one
        for one in found
        if wanted.begins("id", one["ID"])
        and wanted.begins("name", one["Spec"]["Name"])
        and wanted.matches("names", one["Spec"]["Name"])
    ]


async def _replace_labels(
    context: RequestContext,
    contents: Secrets | Configs,
    name: str,
    find: Callable[[str], Stored[SecretRecord] | Stored[ConfigRecord] | None],
    body: api.DockerContentDraft,
    version: int,
) -> None:
    if body.Data or body.Name not in {"", name}:
        raise InvalidRequest(
            "only updates to Labels are allowed; `strongroom secret rotate` changes a value"
        )
    labels, stored = body.Labels or {}, find(name)
    gone = sorted(stored.record.labels.keys() - labels.keys()) if stored is not None else ()

    def is_same(present: Mapping[str, str]) -> None:
        _check_version(version, shapes.index(present))

    await contents.set_labels(context, name, labels, gone, only_if=is_same)


async def _remove_content(context: RequestContext, contents: Secrets | Configs, name: str) -> None:
    try:
        await contents.remove(context, name)
    except (SecretInUse, ConfigInUse) as error:
        raise InvalidRequest(error.message) from None  # 400, as from Docker's engine


def _add_nodes(router: DockerRouter, edge: Edge, cases: DockerCases) -> None:
    async def managers(principal: Principal) -> list[api.DockerNode]:
        return [shapes.manager(one, __version__) for one in await cases.status.managers(principal)]

    @contextlib.asynccontextmanager
    async def change_of(principal: Principal, name: str) -> AsyncIterator[None]:
        """Say of a manager that it is none of the nodes that can be changed."""
        try:
            yield
        except NodeNotFound:
            if any(_is(one, name) for one in await managers(principal)):
                raise InvalidRequest(
                    "a manager has no labels and runs no tasks; see `strongroom manager --help`"
                ) from None
            raise

    @router.query(api.docker_list_nodes)
    async def list_nodes(principal: Principal, *, filters: str = "") -> list[api.DockerNode]:
        wanted = Filters(filters, ("id", "name", "label", "node.label", "role", "membership"))
        nodes = [shapes.node(one) for one in cases.nodes.list(principal).entries]
        labels = (*wanted.of("label"), *wanted.of("node.label"))
        return [
            one
            for one in (*await managers(principal), *nodes)
            if wanted.begins("id", one["ID"])
            and wanted.begins("name", one["Description"]["Hostname"])
            and wanted.matches("role", one["Spec"]["Role"])
            and wanted.matches("membership", "accepted")
            and carries(one["Spec"]["Labels"], labels)
        ]

    @router.query(api.docker_inspect_node)
    async def inspect_node(principal: Principal, name: str) -> api.DockerNode:
        try:
            return shapes.node(cases.nodes.inspect(principal, name))
        except NodeNotFound:
            for one in await managers(principal):
                if _is(one, name):
                    return one
            raise

    @router.change(api.docker_update_node)
    async def update_node(
        context: RequestContext, name: str, *, body: api.DockerNodeUpdate, version: int = 0
    ) -> None:
        if body.Role != "worker":
            raise InvalidRequest("a node cannot become a manager; join one: `strongroom join`")
        if body.Availability not in set(Availability):
            raise InvalidRequest("the availability of a node is active or drain")
        labels = body.Labels or {}
        stored = edge.store.view.node_by_name(name) or edge.store.view.nodes.get(name)
        gone = sorted(stored.record.labels.keys() - labels.keys()) if stored is not None else ()

        def is_same(node: NodeRecord) -> None:
            _check_version(version, shapes.index(node.labels, node.availability.value))

        async with change_of(context.principal, name):
            await cases.nodes.update(
                context,
                name,
                add_labels=labels,
                remove_labels=gone,
                availability=Availability(body.Availability),
                only_if=is_same,
            )

    @router.change(api.docker_remove_node)
    async def remove_node(context: RequestContext, name: str, *, force: bool = False) -> None:
        def is_down(node: NodeRecord) -> None:
            status = edge.store.view.node_statuses.get(node.id)
            if not force and status is not None and status.record.state is NodeState.READY:
                raise InvalidRequest(f"node {node.name} is not down and can't be removed")

        async with change_of(context.principal, name):
            await cases.nodes.remove(context, name, is_down)


def _add_services(router: DockerRouter, edge: Edge, services: Services) -> None:
    def tasks(principal: Principal, service: Service) -> list[api.DockerTask]:
        found = services.tasks(principal, service["name"])
        return [shapes.task(one, service, slot) for slot, one in enumerate(found, 1)]

    @router.query(api.docker_list_services)
    async def list_services(principal: Principal, *, filters: str = "") -> list[api.DockerService]:
        wanted = Filters(filters, ("id", "name", "label", "mode", "runtime"))
        found = [shapes.service(one) for one in services.list(principal).entries]
        return [
            one
            for one in found
            if wanted.begins("id", one["ID"])
            and wanted.begins("name", one["Spec"]["Name"])
            and wanted.matches("mode", *(mode.lower() for mode in one["Spec"]["Mode"]))
            and carries(one["Spec"]["Labels"], wanted.of("label"))
        ]

    @router.query(api.docker_inspect_service)
    async def inspect_service(principal: Principal, name: str) -> api.DockerService:
        found = services.inspect(principal, _name_of(edge.store.view.services, name))
        return shapes.service(found)

    @router.query(api.docker_list_tasks)
    async def list_tasks(principal: Principal, *, filters: str = "") -> list[api.DockerTask]:
        known = ("id", "name", "label", "node", "service", "desired-state", "_up-to-date")
        wanted = Filters(filters, known)
        return [
            task
            for one in services.list(principal).entries
            if wanted.matches("service", one["id"], one["name"])
            for task in tasks(principal, one)
            if wanted.matches("node", task["NodeID"])
            and wanted.begins("id", task["ID"])
            and wanted.matches("desired-state", task["DesiredState"])
        ]


def _name_of(table: Contents | Table[ServiceRecord], text: str) -> str:
    """Return the name of the object with this id or name, for the operation to look up."""
    stored = table.get(text) if is_id(text) else None
    return stored.record.name if stored is not None else text


def _is(node: api.DockerNode, name: str) -> bool:
    return name in {node["ID"], node["Description"]["Hostname"]}


def _check_version(version: int, present: int) -> None:
    """Raise Conflict if the object changed since the client read it."""
    if version != present:
        raise Conflict("update out of sequence; read the object again")
