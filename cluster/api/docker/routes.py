"""The routes of Docker's API that have a meaning here: secrets, configs, nodes, services, events.

Each calls the operation that `/v1` calls, with its authorisation and audit. Clients put a version
into the path, as in `/v1.41/secrets`, or none. What has no meaning answers 501 with the reason.
`docker events` follows the cluster's events, from now on or within a time.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Final

import msgspec
from fastapi import Request
from starlette.responses import PlainTextResponse, Response

from strongroom import __version__
from strongroom.cluster.api.application import Router
from strongroom.cluster.api.docker import shapes
from strongroom.cluster.api.docker.shapes import Filters
from strongroom.cluster.api.edge import Edge, decoded
from strongroom.cluster.api.error_map import json_response
from strongroom.cluster.api.manager_interfaces import StatusSource
from strongroom.cluster.api.peer import caller_of
from strongroom.cluster.api.routes_events import HeldStream
from strongroom.cluster.control.callers import principal_of
from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.control.operations.configs import Configs
from strongroom.cluster.control.operations.events import EventFilter, Events
from strongroom.cluster.control.operations.nodes import Nodes
from strongroom.cluster.control.operations.secrets import Secrets
from strongroom.cluster.control.operations.services import Services
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.protocol.api.events import EventLine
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
from strongroom.cluster.store.view import Table
from strongroom.cluster.system import Clock

_OBJECTS = ("secret", "config", "service", "node")
Contents = Table[SecretRecord] | Table[ConfigRecord]


API_VERSION: Final = "1.47"
MIN_API_VERSION: Final = "1.24"
PREFIXES: Final = ("", "/v1.{minor:int}")
_HANDSHAKE: Final = {
    "Api-Version": API_VERSION,
    "Docker-Experimental": "false",
    "Ostype": "linux",
    "Swarm": "active/manager",
}
_REFERENCE: Final = f"the reference of Docker's API {API_VERSION}"
_CONTAINERS: Final = "Strongroom runs no containers; ask the Docker engine of the node"
_ELSEWHERE: Final[Mapping[str, str]] = {
    "services": "services get files and run nothing here; see `strongroom service --help`",
    "swarm": "the cluster is managed with its own command; see `strongroom help`",
}
"""What to do instead of a call that has no meaning, by the first part of its path."""


def add_events(router: Router, edge: Edge, events: Events, places: FairSlots, clock: Clock) -> None:
    """Add the route of events."""

    @router.get("/events")
    async def follow_events(
        request: Request, since: str = "", until: str = "", filters: str = ""
    ) -> Response:
        """Show events: from now on, or between two times in seconds."""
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
        give_back = places.acquire(principal, busy)
        try:
            lines = reading.lines(await reading.open())
        except BaseException:
            give_back()
            raise
        return HeldStream(reading.encoded(lines), lines, give_back, "application/json")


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
                reached = str(line["revision"])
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
                at_s = datetime.fromisoformat(str(line["at"])).timestamp()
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


class _ContentSpec(msgspec.Struct, frozen=True, rename="pascal"):
    """A secret or config in a request. Other fields are ignored, as Docker's engine does."""

    name: str = ""
    labels: dict[str, str] | None = None
    data: bytes | None = None
    """msgspec decodes it from base64."""
    driver: dict[str, object] | None = None
    templating: dict[str, object] | None = None

    @property
    def is_template(self) -> bool:
        """Whether nodes insert secrets into it. Raises InvalidRequest for another driver."""
        name = _name_in(self.templating)
        if name not in {"", "golang"}:
            raise InvalidRequest("the template driver is `golang`; there is no other")
        return bool(name)


def _name_in(driver: dict[str, object] | None) -> object:
    """Return the name of a driver. Docker's engine ignores the case of fields, and clients vary."""
    return next((one for key, one in (driver or {}).items() if key.lower() == "name"), "")


class _NodeSpec(msgspec.Struct, frozen=True, rename="pascal"):
    labels: dict[str, str] | None = None
    role: str = "worker"
    availability: str = "active"


def routes(prefix: str, edge: Edge, cases: DockerCases) -> Router:
    """Return the routes below one of `PREFIXES`."""
    router = Router(prefix=prefix, in_schema=False)
    _add_engine(router, edge, cases)
    _add_secrets(router, edge, cases.secrets)
    _add_configs(router, edge, cases.configs)
    _add_contents(router, edge, "secrets", cases.secrets)
    _add_contents(router, edge, "configs", cases.configs)
    _add_nodes(router, edge, cases)
    _add_services(router, edge, cases.services)
    add_events(router, edge, cases.events, cases.event_places, cases.status.requests.clock)
    return router


def refusals(edge: Edge, cases: DockerCases) -> Router:
    """Return the route for all other calls with a version, to be tried last."""
    router = Router(in_schema=False)

    @router.api_route(
        "/v1.{minor:int}/{path:path}", methods=["GET", "HEAD", "POST", "PUT", "DELETE"]
    )
    async def refuse(request: Request, path: str) -> Response:
        """Say why a call has no meaning here."""
        cases.status.check(await edge.principal(request))
        message = _ELSEWHERE.get(path.partition("/")[0], _CONTAINERS)
        return json_response({"message": message}, 501)

    return router


def _add_engine(router: Router, edge: Edge, cases: DockerCases) -> None:
    @router.api_route("/_ping", methods=["GET", "HEAD"])
    async def ping(request: Request) -> Response:
        """Let a client choose the version of the API."""
        cases.status.check(await edge.principal(request))
        return PlainTextResponse("OK", headers=_HANDSHAKE)

    @router.get("/version")
    async def version(request: Request) -> Response:
        cases.status.check(await edge.principal(request))
        answer = {
            "Platform": {"Name": "Strongroom"},
            "Version": __version__,
            "ApiVersion": API_VERSION,
            "MinAPIVersion": MIN_API_VERSION,
            "Os": "linux",
            "Arch": "",
        }
        return json_response(answer, headers=_HANDSHAKE)

    @router.get("/info")
    async def info(request: Request) -> Response:
        found = await cases.status.read(await edge.principal(request))
        view = edge.store.view
        for table in (view.managers, view.nodes, view.node_statuses):
            table.check()  # the status omits what is damaged, and Docker's response cannot
        return json_response(shapes.info(found, __version__))


def _add_contents(router: Router, edge: Edge, plural: str, contents: Secrets | Configs) -> None:
    """Add the routes that secrets and configs share."""
    view = edge.store.view
    table = view.secrets if plural == "secrets" else view.configs
    find = view.secret_by_name if plural == "secrets" else view.config_by_name

    @router.get(f"/{plural}")
    async def list_contents(request: Request, filters: str = "") -> Response:
        wanted = Filters(filters, ("id", "name", "names", "label"))
        page = contents.list(await edge.principal(request), labels=wanted.of("label"))
        found = [
            shapes.content(one)
            for one in page.entries
            if wanted.begins("id", one["id"])
            and wanted.begins("name", one["name"])
            and wanted.matches("names", one["name"])
        ]
        return json_response(found)

    @router.post(f"/{plural}/{{name}}/update")
    async def update_labels(request: Request, name: str, version: int = 0) -> Response:
        context = await edge.context(request)
        spec = await decoded(request, _ContentSpec, _REFERENCE)
        name = _name_of(table, name)
        if spec.data or spec.name not in {"", name}:
            raise InvalidRequest(
                "only updates to Labels are allowed; `strongroom secret rotate` changes a value"
            )
        labels = spec.labels or {}
        stored = find(name)
        gone = sorted(stored.record.labels.keys() - labels.keys()) if stored is not None else ()

        def is_same(present: Mapping[str, str]) -> None:
            _check_version(version, shapes.index(present))

        await contents.set_labels(context, name, labels, gone, only_if=is_same)
        return Response(status_code=200)

    @router.delete(f"/{plural}/{{name}}")
    async def remove_content(request: Request, name: str) -> Response:
        context = await edge.context(request)
        try:
            await contents.remove(context, _name_of(table, name))
        except (SecretInUse, ConfigInUse) as error:
            raise InvalidRequest(error.message) from None  # 400, as Docker's engine answers
        return Response(status_code=204)


def _add_secrets(router: Router, edge: Edge, secrets: Secrets) -> None:
    @router.post("/secrets/create")
    async def create_secret(request: Request) -> Response:
        context = await edge.context(request)
        spec = await decoded(request, _ContentSpec, _REFERENCE)
        if _name_in(spec.driver):
            raise InvalidRequest("values are stored here; there are no secret drivers")
        if spec.is_template:
            raise InvalidRequest("a secret is no template; a config is, and can insert secrets")
        value = SecretBytes(spec.data or b"")
        answer = await secrets.create(context, spec.name, spec.labels or {}, value)
        return json_response({"ID": answer.body["id"]}, 201)

    @router.get("/secrets/{name}")
    async def inspect_secret(request: Request, name: str) -> Response:
        principal = await edge.principal(request)
        found = secrets.inspect(principal, _name_of(edge.store.view.secrets, name))
        return json_response(shapes.content(found))


def _add_configs(router: Router, edge: Edge, configs: Configs) -> None:
    @router.post("/configs/create")
    async def create_config(request: Request) -> Response:
        context = await edge.context(request)
        spec = await decoded(request, _ContentSpec, _REFERENCE)
        content = SecretBytes(spec.data or b"")
        answer = await configs.create(
            context, spec.name, spec.labels or {}, content, is_template=spec.is_template
        )
        return json_response({"ID": answer.body["id"]}, 201)

    @router.get("/configs/{name}")
    async def inspect_config(request: Request, name: str) -> Response:
        """Show a config with its content."""
        principal = await edge.principal(request)
        found = await configs.read(principal, _name_of(edge.store.view.configs, name))
        return json_response(shapes.content(found, str(found["data"])))


def _add_nodes(router: Router, edge: Edge, cases: DockerCases) -> None:
    async def managers(principal: Principal) -> list[shapes.Shown]:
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

    @router.get("/nodes")
    async def list_nodes(request: Request, filters: str = "") -> Response:
        """List managers and nodes."""
        principal = await edge.principal(request)
        wanted = Filters(filters, ("id", "name", "label", "node.label", "role", "membership"))
        nodes = [shapes.node(one) for one in cases.nodes.list(principal).entries]
        labels = (*wanted.of("label"), *wanted.of("node.label"))
        found = [
            one
            for one in (*await managers(principal), *nodes)
            if wanted.begins("id", one["ID"])
            and wanted.begins("name", one["Description"]["Hostname"])
            and wanted.matches("role", one["Spec"]["Role"])
            and wanted.matches("membership", "accepted")
            and carries(one["Spec"]["Labels"], labels)
        ]
        return json_response(found)

    @router.get("/nodes/{name}")
    async def inspect_node(request: Request, name: str) -> Response:
        principal = await edge.principal(request)
        try:
            return json_response(shapes.node(cases.nodes.inspect(principal, name)))
        except NodeNotFound:
            for one in await managers(principal):
                if _is(one, name):
                    return json_response(one)
            raise

    @router.post("/nodes/{name}/update")
    async def update_node(request: Request, name: str, version: int = 0) -> Response:
        context = await edge.context(request)
        spec = await decoded(request, _NodeSpec, _REFERENCE)
        if spec.role != "worker":
            raise InvalidRequest("a node cannot become a manager; join one: `strongroom join`")
        if spec.availability not in set(Availability):
            raise InvalidRequest("the availability of a node is active or drain")
        labels = spec.labels or {}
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
                availability=Availability(spec.availability),
                only_if=is_same,
            )
        return Response(status_code=200)

    @router.delete("/nodes/{name}")
    async def remove_node(request: Request, name: str, force: bool = False) -> Response:
        context = await edge.context(request)

        def is_down(node: NodeRecord) -> None:
            status = edge.store.view.node_statuses.get(node.id)
            if not force and status is not None and status.record.state is NodeState.READY:
                raise InvalidRequest(f"node {node.name} is not down and can't be removed")

        async with change_of(context.principal, name):
            await cases.nodes.remove(context, name, is_down)
        return Response(status_code=200)


def _add_services(router: Router, edge: Edge, services: Services) -> None:
    def tasks(principal: Principal, shown: shapes.Object) -> list[shapes.Shown]:
        found = services.tasks(principal, shown["name"])
        return [shapes.task(one, shown, slot) for slot, one in enumerate(found, 1)]

    @router.get("/services")
    async def list_services(request: Request, filters: str = "") -> Response:
        principal = await edge.principal(request)
        wanted = Filters(filters, ("id", "name", "label", "mode", "runtime"))
        found = [shapes.service(one) for one in services.list(principal).entries]
        return json_response(
            [
                one
                for one in found
                if wanted.begins("id", one["ID"])
                and wanted.begins("name", one["Spec"]["Name"])
                and wanted.matches("mode", *(mode.lower() for mode in one["Spec"]["Mode"]))
                and carries(one["Spec"]["Labels"], wanted.of("label"))
            ]
        )

    @router.get("/services/{name}")
    async def inspect_service(request: Request, name: str) -> Response:
        principal = await edge.principal(request)
        found = services.inspect(principal, _name_of(edge.store.view.services, name))
        return json_response(shapes.service(found))

    @router.get("/tasks")
    async def list_tasks(request: Request, filters: str = "") -> Response:
        principal = await edge.principal(request)
        known = ("id", "name", "label", "node", "service", "desired-state", "_up-to-date")
        wanted = Filters(filters, known)
        found = [
            task
            for one in services.list(principal).entries
            if wanted.matches("service", one["id"], one["name"])
            for task in tasks(principal, one)
            if wanted.matches("node", task["NodeID"])
            and wanted.begins("id", task["ID"])
            and wanted.matches("desired-state", task["DesiredState"])
        ]
        return json_response(found)


def _name_of(table: Contents | Table[ServiceRecord], text: str) -> str:
    """Return the name of the object with this id or name, for the operation to look up."""
    stored = table.get(text) if is_id(text) else None
    return stored.record.name if stored is not None else text


def _is(node: shapes.Shown, name: str) -> bool:
    return name in {node["ID"], node["Description"]["Hostname"]}


def _check_version(version: int, present: int) -> None:
    """Raise Conflict if the object changed since the client read it."""
    if version != present:
        raise Conflict("update out of sequence; read the object again")
