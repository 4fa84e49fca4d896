"""The routes of the page: each calls a view, draws its template, and can update itself.

A browser that asks for `text/event-stream` at a page's own address gets the page again whenever it
has changed. Texts of the managers are escaped by the templates, and made printable, so that no
label can hide or reorder the text beside it.
"""

import asyncio
from argparse import Namespace
from collections.abc import AsyncIterator, Callable, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from jinja2 import ChainableUndefined, Environment, FileSystemLoader
from markupsafe import Markup
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response, StreamingResponse
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

from strongroom.cluster.client.failures import explanation
from strongroom.cluster.client.output import cell
from strongroom.cluster.client.retained_files import SEEING_ALL
from strongroom.cluster.features.ui import filters, picture
from strongroom.cluster.features.ui.client import PageClient
from strongroom.cluster.features.ui.commands import Commands
from strongroom.cluster.features.ui.forms.offers import Offers
from strongroom.cluster.features.ui.views import (
    audit,
    cluster,
    configs,
    nodes,
    rollouts,
    secrets,
    services,
    teams,
)
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api.checked import is_undeclared
from strongroom.cluster.protocol.api.usage import is_in_use
from strongroom.cluster.protocol.printable import printable

PAUSE_S: Final = 2.0
PICTURE_PAUSE_S: Final = 0.5
OK: Final = 200
SHARE: Final = 10
"""The pause between live updates, as a multiple of the last rendering's duration.

This limits the load that several open pages put on the managers.
"""
READING: Final = SEEING_ALL | {"deployer", "member"}
"""All roles but `backup`, which reads nothing."""

_HERE: Final = Path(__file__).parent

Query = Mapping[str, str]
View = Callable[[PageClient, Commands, Query], dict[str, object]]
"""Takes the parameters of path and query; returns the values of the template."""


class Shown(NamedTuple):
    """A page's definition: its path, template, view function and navigation tab."""

    path: str
    template: str
    view: View
    heading: str = ""
    """Its name in the navigation; "" for a view that others link to."""
    pause_s: float = PAUSE_S
    """The minimum time between two renderings during live updates."""
    without_cluster: Callable[[str], dict[str, object]] | None = None
    """A fallback for when `view` fails: takes the error message, returns template values."""
    roles: frozenset[str] = READING
    """The roles that see this page's tab. The managers still authorise each request."""
    group: str = ""
    """The navigation group. Tabs of the same group are shown together."""


VIEWS: Final = (
    Shown("/", "attention.html", cluster.attention, "Attention"),
    Shown(
        "/picture",
        "picture.html",
        picture.picture,
        "Live picture",
        PICTURE_PAUSE_S,
        roles=SEEING_ALL,
    ),
    Shown("/secrets", "secrets.html", secrets.index, "Secrets", group="objects"),
    Shown("/secrets/{name}", "secret.html", secrets.detail),
    Shown("/configs", "configs.html", configs.index, "Configs", group="objects"),
    Shown("/configs/{name}", "config.html", configs.detail),
    Shown("/services", "services.html", services.index, "Services", group="objects"),
    Shown("/services/{name}", "service.html", services.detail),
    Shown("/deliveries", "deliveries.html", secrets.matrix, "Deliveries", group="objects"),
    Shown("/rollouts", "rollouts.html", rollouts.index, "Rollouts", group="objects"),
    Shown("/rollouts/{id}", "rollout.html", rollouts.detail),
    Shown("/nodes", "nodes.html", nodes.index, "Nodes", roles=SEEING_ALL, group="machines"),
    Shown("/nodes/{name}", "node.html", nodes.detail),
    Shown("/cluster", "cluster.html", cluster.managers, "Managers and keys", group="machines"),
    Shown("/teams", "teams.html", teams.index, "Teams", group="people"),
    Shown("/teams/{name}", "team.html", teams.detail),
    Shown(
        "/operators",
        "operators.html",
        teams.operators,
        "Operators",
        roles=SEEING_ALL,
        group="people",
    ),
    Shown("/operators/{name}", "operator.html", teams.operator),
    Shown("/audit", "audit.html", audit.index, "Audit", roles=SEEING_ALL, group="people"),
)


class Drawn(NamedTuple):
    """A page as HTML, with its HTTP status."""

    html: str
    status: int
    is_outage: bool = False


class _Templates(Environment):
    """A Jinja environment that checks access to response fields, which mypy cannot do."""

    def getattr(self, obj: object, attribute: str) -> object:
        """Return a field as it came, or undefined if a manager of another release lacks it.

        Raises InvariantViolation for a field that is not declared, so that a template cannot
        silently show nothing after a field was renamed.
        """
        if not isinstance(obj, dict) or hasattr(dict, attribute):
            return super().getattr(obj, attribute)
        if is_undeclared(obj, attribute):
            raise errors.InvariantViolation(f"a template reads the undeclared field {attribute}")
        try:
            return super().getattr(obj, attribute)
        except errors.MalformedMessage:
            return dict.get(obj, attribute, self.undefined(obj=obj, name=attribute))

    def getitem(self, obj: object, argument: object) -> object:
        """Return a field in the same way for filters such as `selectattr`."""
        if isinstance(obj, dict) and isinstance(argument, str) and not hasattr(dict, argument):
            return self.getattr(obj, argument)
        return super().getitem(obj, argument)


class Pages:
    """Draws the views for one operator."""

    def __init__(self, args: Namespace, clock: Clock) -> None:
        self._args = args
        self._clock = clock
        self._cache: dict[str, Any] = {}
        self._tabs = [view for view in VIEWS if view.heading]
        self._commands = Commands(getattr(args, "context", None))
        rights = Offers(args, clock)
        self.offers = rights if getattr(args, "edit", False) else None
        self._templates = _Templates(
            loader=FileSystemLoader(_HERE / "templates"),
            autoescape=True,
            undefined=ChainableUndefined,  # a manager of another release may lack a field
            finalize=_make_printable,
            trim_blocks=True,
            lstrip_blocks=True,
        )
        self._templates.filters |= filters.FILTERS
        self._templates.tests["in_use"] = is_in_use
        self._templates.globals |= {
            "command": self._commands.command,
            "named_in": self._commands.named_in,
            "offers": self.offers,
            "rights": rights,
            "navigation": self._tabs,
        }

    def add_view(self, shown: Shown, templates: Path) -> Route:
        """Return the route of another package's view, and make it the first tab."""
        self._templates.loader = FileSystemLoader([_HERE / "templates", templates])
        self._tabs.insert(0, shown)
        return self.route(shown)

    def route(self, shown: Shown) -> Route:
        """Return the route of a view."""

        async def respond(request: Request) -> Response:
            query = {**request.query_params, **request.path_params}

            def draw() -> Drawn:
                return self.draw(shown, query)

            if "text/event-stream" in request.headers.get("accept", ""):
                return StreamingResponse(
                    self._updates(draw, shown.pause_s), media_type="text/event-stream"
                )
            drawn = await run_in_threadpool(draw)
            return HTMLResponse(drawn.html, drawn.status)

        return Route(shown.path, respond, methods=["GET"])

    def draw(self, shown: Shown, query: Query) -> Drawn:
        """Render a page or, if that fails, an error page with advice."""
        client: PageClient | None = None
        try:
            client = PageClient(self._args, self._cache)
            values = shown.view(client, self._commands, query)
            html = self._html(shown.template, values, client, shown)
            return Drawn(html, OK, bool(values.get("is_outage")))
        except Exception as error:  # noqa: BLE001  # the top level of a page, as `main` of a command
            return self._failure(error, client, shown)

    def _failure(self, error: Exception, client: PageClient | None, shown: Shown) -> Drawn:
        message, _ = explanation(error)
        if shown.without_cluster is not None:
            own = shown.without_cluster(message)
            return Drawn(self._html(shown.template, own, client, shown), OK)
        denied = isinstance(error, errors.PermissionDenied)
        if denied and client is not None:
            role = client.context.role
            message = f"the role {role} may not see this, or it does not exist; ask an admin"
        status = error.status if isinstance(error, errors.ClusterError) else 503
        values = {"message": message, "denied": denied}
        return Drawn(self._html("failure.html", values, client, shown), status)

    def _html(
        self, template: str, values: dict[str, object], client: PageClient | None, shown: Shown
    ) -> str:
        return self._templates.get_template(template).render(
            **values,
            here=shown.path,
            context=client.context if client else None,
            sees_all=client is not None and client.sees_all,
            hidden=client.hidden if client else [],
        )

    def nothing_here(self, _request: Request, _error: Exception) -> Response:
        """Render the error page for an unknown path."""
        missing = errors.NotFound("there is no such page; choose one above")

        def view(*_: object) -> dict[str, object]:
            raise missing

        drawn = self.draw(Shown("", "", view), {})
        return HTMLResponse(drawn.html, drawn.status)

    async def _updates(self, draw: Callable[[], Drawn], pause_s: float) -> AsyncIterator[str]:
        """Yield the page as a server-sent event, now and whenever it has changed.

        The event `drawn` follows each drawing with the seconds until the next, so that the browser
        notices when the page falls behind.
        """
        sent = ""
        while True:
            started_s = self._clock.monotonic_s()
            drawn = await run_in_threadpool(draw)
            took_s = self._clock.monotonic_s() - started_s
            if drawn.html != sent:
                sent = drawn.html
                yield "".join(f"data: {line}\n" for line in sent.splitlines()) + "\n"
            # A failure takes its time by waiting for managers, not by loading them.
            has_failed = drawn.status != OK or drawn.is_outage
            wait_s = PAUSE_S if has_failed else max(pause_s, SHARE * took_s)
            yield f"event: drawn\ndata: {wait_s:.1f}\n\n"
            await asyncio.sleep(wait_s)


def application(args: Namespace, clock: Clock, *more: Callable[[Pages], list[Route]]) -> Starlette:
    """Return the pages, without a guard. `more`: each returns further routes."""
    pages = Pages(args, clock)
    static = Mount("/static", StaticFiles(directory=_HERE / "static"))
    return Starlette(
        routes=[*map(pages.route, VIEWS), *(route for add in more for route in add(pages)), static],
        exception_handlers={404: pages.nothing_here},
    )


def _make_printable(value: object) -> object:
    """Return what a template shows for a value: no control or bidirectional characters."""
    if isinstance(value, Markup):
        return value
    return printable(value if isinstance(value, str) else cell(value))
