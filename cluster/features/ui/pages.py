"""The routes of the web UI. Each route calls a view function and renders a template.

For live updates, a browser requests a page's URL as `text/event-stream`, and then receives new HTML
whenever the page changes. All text from the managers is HTML-escaped. Control and bidirectional
characters are neutralised too, so that a malicious label cannot hide or reorder nearby text.
"""

import asyncio
from argparse import Namespace
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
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
from strongroom.cluster.features.ui.advice import advise
from strongroom.cluster.features.ui.client import PageClient, is_refusal
from strongroom.cluster.features.ui.commands import Commands
from strongroom.cluster.features.ui.forms.offers import Offers
from strongroom.cluster.features.ui.identity import Identity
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
"""The minimum pause between a page's live updates, as a multiple of its rendering time.

Each open page then uses only a small share of the managers' time.
"""
RECENT: Final = 3
"""The pause follows the fastest of this many renderings.

A single slow one has waited for a manager that failed, and the page must show that failure soon.
"""
READING: Final = SEEING_ALL | {"deployer", "member"}
"""The operator roles that can view pages in the web UI: all roles except `backup`."""

_HERE: Final = Path(__file__).parent

Query = Mapping[str, str]
View = Callable[[PageClient, Commands, Query], dict[str, object]]
"""A function that takes a page's URL parameters and returns the variables for its template."""


class Shown(NamedTuple):
    """The definition of a page that the web UI shows.

    It gives the URL path, the template, the function that fetches the data, and the navigation tab.
    """

    path: str
    template: str
    view: View
    heading: str = ""
    """The title of the page's navigation tab, or "" if the page has no tab."""
    pause_s: float = PAUSE_S
    """The minimum time between two renderings during live updates."""
    without_cluster: Callable[[str], dict[str, object]] | None = None
    """An optional function for showing the page even when `view` gets no data from the cluster.

    It takes the error message, and returns the variables for the template.
    """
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
    is_refused: bool = False
    """Whether a manager refused a request. Each repetition would add to the audit log."""


class _Templates(Environment):
    """A Jinja environment that catches wrong field names in templates.

    If a template reads a field that an API response's type does not declare, rendering fails. mypy
    finds such mistakes in Python code, but cannot check templates.
    """

    def getattr(self, obj: object, attribute: str) -> object:
        """Look up `obj.attribute` for a template, with extra rules if `obj` is an API response.

        An undeclared field raises InvariantViolation, so that renaming a field cannot silently
        leave part of a page blank.

        A manager of a different release may omit a declared field. The result is then Jinja's
        undefined value.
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
        """Look up `obj[argument]` for a template, with the same field checks as `getattr`.

        Jinja filters such as `selectattr` read fields through this method.
        """
        if isinstance(obj, dict) and isinstance(argument, str) and not hasattr(dict, argument):
            return self.getattr(obj, argument)
        return super().getitem(obj, argument)


class Pages:
    """Renders the pages of the web UI for the operator who started `strongroom ui`."""

    def __init__(self, args: Namespace, clock: Clock) -> None:
        self.identity = Identity(args)
        self._clock = clock
        self._cache: dict[str, Any] = {}
        self._tabs = [view for view in VIEWS if view.heading]
        self._commands = Commands(None)
        rights = Offers(self.identity, clock)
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
        self._templates.filters["advised"] = partial(advise, self._commands)
        self._templates.filters["explained"] = self._commands.explained
        self._templates.filters["quoted"] = self._commands.quoted
        self._templates.tests["in_use"] = is_in_use
        self._templates.globals |= {
            "command": self._commands.command,
            "bring_back": self._commands.bring_back,
            "named_in": self._commands.named_in,
            "offers": self.offers,
            "rights": rights,
            "navigation": self._tabs,
        }

    def add_view(self, shown: Shown, templates: Path) -> Route:
        """Register an extra page as the first navigation tab, and return its route.

        Other packages use this method to extend the UI. `shown` defines the page, and `templates`
        is the directory that holds its template.
        """
        self._templates.loader = FileSystemLoader([_HERE / "templates", templates])
        self._tabs.insert(0, shown)
        return self.route(shown)

    def route(self, shown: Shown) -> Route:
        """Return the route that serves the page `shown`, as HTML or as live updates."""

        async def respond(request: Request) -> Response:
            query = {**request.query_params, **request.path_params}
            return await self.respond(request, shown, query)

        return Route(shown.path, respond, methods=["GET"])

    async def respond(self, request: Request, shown: Shown, query: Query) -> Response:
        """Return the page `shown`, or its live updates if `request` asks for them."""
        draw = partial(self.draw, shown, query)
        if "text/event-stream" in request.headers.get("accept", ""):
            updates = self._updates(draw, shown.pause_s)
            return StreamingResponse(updates, media_type="text/event-stream")
        drawn = await run_in_threadpool(draw)
        return HTMLResponse(drawn.html, drawn.status)

    def draw(self, shown: Shown, query: Query) -> Drawn:
        """Render a page or, if that fails, an error page with advice."""
        client: PageClient | None = None
        self._commands.context = self.identity.choose_flag()
        try:
            client = PageClient(self.identity.connect(), self._cache)
            values = shown.view(client, self._commands, query)
            html = self._html(shown.template, values, client, shown)
            return Drawn(html, OK, bool(values.get("is_outage")), bool(values.get("is_refused")))
        except Exception as error:  # noqa: BLE001  # the top level of a page, as `main` of a command
            return self._failure(error, client, shown, query)

    def _failure(
        self, error: Exception, client: PageClient | None, shown: Shown, query: Query
    ) -> Drawn:
        message, _ = explanation(error)
        if shown.without_cluster is not None:
            own = shown.without_cluster(message)
            return Drawn(self._html(shown.template, own, client, shown), OK)
        denied = isinstance(error, errors.PermissionDenied)
        if denied and client is not None:
            role = client.context.role
            message = f"the role {role} may not see this, or it does not exist; ask an admin"
        status = error.status if isinstance(error, errors.ClusterError) else 503
        # Without a client, nothing was sent, and a new login can repair the page.
        is_refused = client is not None and is_refusal(error)
        values = {"message": message, "denied": denied, "is_refused": is_refused}
        if isinstance(error, errors.NotFound) and shown.path.endswith("s/{name}"):
            values["missing"] = f"{shown.path.removesuffix('s/{name}')[1:]}/{query['name']}"
        html = self._html("failure.html", values, client, shown)
        return Drawn(html, status, is_refused=is_refused)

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
        """Yield a page's HTML as a server-sent event, initially and whenever it changes.

        A heartbeat event named `drawn` is sent even if nothing has changed. It says when the next
        heartbeat is due, so that the browser can detect stalled updates. After a refusal, the
        event `refused` ends the updates.
        """
        sent, took_s = "", deque([0.0], RECENT)
        while True:
            started_s = self._clock.monotonic_s()
            drawn = await run_in_threadpool(draw)
            took_s.append(self._clock.monotonic_s() - started_s)
            if drawn.html != sent:
                sent = drawn.html
                yield "".join(f"data: {line}\n" for line in sent.splitlines()) + "\n"
            if drawn.is_refused:
                yield "event: refused\ndata:\n\n"
                return
            # A failure takes its time by waiting for managers, not by loading them.
            has_failed = drawn.status != OK or drawn.is_outage
            wait_s = PAUSE_S if has_failed else max(pause_s, SHARE * min(took_s))
            yield f"event: drawn\ndata: {wait_s:.1f}\n\n"
            await asyncio.sleep(wait_s)


def application(args: Namespace, clock: Clock, *more: Callable[[Pages], list[Route]]) -> Starlette:
    """Build the web UI's Starlette application, which has no access checks of its own.

    Each function in `more` returns additional routes.
    """
    pages = Pages(args, clock)
    static = Mount("/static", StaticFiles(directory=_HERE / "static"))
    return Starlette(
        routes=[*map(pages.route, VIEWS), *(route for add in more for route in add(pages)), static],
        exception_handlers={404: pages.nothing_here},
    )


def _make_printable(value: object) -> object:
    """Format a value for a template, neutralising control and bidirectional characters."""
    if isinstance(value, Markup):
        return value
    return printable(value if isinstance(value, str) else cell(value))
