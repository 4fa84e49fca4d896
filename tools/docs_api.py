"""The reference of the HTTP API: its routes, its bodies, who may do what, and its errors."""

import inspect
import re
import textwrap
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from enum import Enum
from functools import partial
from types import ModuleType, UnionType
from typing import TYPE_CHECKING, Annotated, Literal, Union, get_args, get_origin

import msgspec
from fastapi.routing import APIRoute, APIWebSocketRoute

from strongroom.cluster.api import (
    routes_agent,
    routes_audit,
    routes_backup,
    routes_backup_files,
    routes_cluster,
    routes_events,
    routes_join,
    routes_metrics,
    routes_secrets,
    routes_services,
    routes_sign_on,
    routes_signing,
    routes_teams,
)
from strongroom.cluster.api.bodies import validated_type
from strongroom.cluster.api.router import operation_of
from strongroom.cluster.control.policy import Action, Principal, Resource, Role, authorize
from strongroom.cluster.manager import routes_admin
from strongroom.cluster.protocol.api.declaration import Body, Unset
from strongroom.cluster.protocol.errors import ClusterError, PermissionDenied
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.store.records import Level
from tests.adversarial.test_authorisation import TABLE

if TYPE_CHECKING:
    from fastapi import APIRouter

_MODULES = (
    routes_secrets,
    routes_services,
    routes_cluster,
    routes_teams,
    routes_signing,
    routes_sign_on,
    routes_audit,
    routes_events,
    routes_backup,
    routes_backup_files,
    routes_metrics,
    routes_agent,
    routes_join,
    routes_admin,
)
_OPERATORS, _JOINING = "7443: a certificate is required", "7444: no certificate"
_LOOPBACK, _ADMIN_SOCKET = "The metrics listener: loopback only", "The admin socket: root only"

_SUMMARY = re.compile(r"[^;]+?(?=;|\.( |$))")
_BODY = re.compile(r"decoded\(request, (\w+)\)")
_ROLES = {"blue-deployer": "deployer", "red-deployer": "deployer", "other-node": "node",
    "red-member": "member", "viewer": "member", "newcomer": "member"}  # fmt: skip
"""The role of those callers in the tests' table that are not called by it."""

_TYPES: dict[object, str] = {
    str: "",
    bytes: "base64",
    int: "integer",
    float: "number",
    bool: "boolean",
}

_INTRODUCTION = """\
# HTTP API

The routes of a manager, who may call them, and their bodies. Each listener serves their parameters
as OpenAPI at `/openapi.json`. Written by `make docs` from the routes; do not edit.

- Bodies are JSON; unknown fields are refused. A secret's value and a config's content are sent as
  the raw body (`application/octet-stream`), with `name` and `label=KEY=VALUE` in the query.
  Certificates and signing requests are base64 of DER.
- Answers may not be cached. None has a secret's value but that to the node which mounts it, sealed.
- Whatever fails is answered with an [error](#errors).
- `Strongroom-Revision` in an answer is the revision at which it is true. In a request, it makes a
  manager answer only once it has reached that revision.
- `Strongroom-Request-Id` makes a write safe to repeat: 26 characters of base32, new for each write.
  For 10 minutes the same caller, id and body get the first answer again, without a token's text.
  The id is in every answer, the manager's log and the audit of writes, except where a limit refused
  the request before any work.
- Lists are ordered by name. `limit=1..1000` asks for a page, which may be shorter; `next` in the
  answer is the `after` of the following page, or null. Filters apply first, and an object that
  exists throughout is listed once. Without `limit`, a [long list](limits.md#lists) is refused.
- `wait=SECONDS`, at most 30, delays an answer until what is asked about is over.
- Health checks may send HEAD to `/healthz` and `/readyz`, and to the metrics listener's `/metrics`.

Deployers reach and see only objects that carry all of their labels. A route's body is in
brackets. In bodies, a field with `?` or a default may be left out, and one without a type is a
string."""


def api_page() -> str:
    """Return the API reference."""
    served = list(routes())
    lines = [_INTRODUCTION]
    for listener in (_OPERATORS, _JOINING, _LOOPBACK, _ADMIN_SOCKET):
        found = [route for served_by, route in served if served_by == listener]
        lines += ["", f"## {listener}", "", *_listed(found, with_callers=listener == _OPERATORS)]
        if listener == _ADMIN_SOCKET:
            lines += ["", _ADMIN_NOTE]
        used = dict.fromkeys(part for route in found for part in _with_parts(_body(route)))
        if used:
            lines += ["", "Bodies:", "", "```text"]
            lines += [line for one in used for line in _described(one)]
            lines.append("```")
        if listener == _OPERATORS:
            lines += ["", _BODIES_NOTE]
    return "\n".join([*lines, "", *_rights(), "", *_errors(), ""])


_BODIES_NOTE = """\
A `mode` is octal as a text, such as `"0440"`, and decimal as a number: `288`, not `440`. Only
`POST` needs the `name` of a service. With `global`, `replicas` may be null."""

_ADMIN_NOTE = """\
The socket also serves the `/v1` routes whose actions `local-root` [may do](#rights), for when no
operator can connect. [Admin socket](formats.md#admin-socket) shows an answer by steps."""


def _listed(routes: list[APIRoute | APIWebSocketRoute], *, with_callers: bool) -> Iterator[str]:
    """Yield a listener's routes, each group under those who may call it."""
    groups: defaultdict[str, list[str]] = defaultdict(list)
    for route in routes:
        summary = _SUMMARY.match(" ".join((inspect.getdoc(route.endpoint) or "").split()))
        text = summary[0] if summary else ""
        if body := _body(route):
            text += f" ({body.__name__})"
        # The introduction names the routes that take HEAD, too.
        for method in sorted(set(getattr(route, "methods", None) or ["WebSocket"]) - {"HEAD"}):
            who = _callers(method, route.path) if with_callers else ""
            groups[who] += _wrapped(f"{f'{method:<6} {route.path}':<45}", text)
    yield "```text"
    for number, (who, lines) in enumerate(groups.items()):
        yield from [""] * (number > 0)
        yield from [f"# {who}"] * (who != "")
        yield from lines
    yield "```"


def _wrapped(start: str, text: str) -> list[str]:
    """Return a text that continues below its own start."""
    indent = " " * (len(start) + 2)
    lines = textwrap.wrap(text, 116 - len(indent), break_on_hyphens=False)
    return [f"{start}  {lines[0]}", *(f"{indent}{line}" for line in lines[1:])]


def _row(cells: list[str]) -> str:
    return f"| {' | '.join(cells)} |"


def routes() -> Iterator[tuple[str, APIRoute | APIWebSocketRoute]]:
    """Yield every route with the listener that serves it."""
    for module in _MODULES:
        for name, make in vars(module).items():
            if not name.endswith("routes") or getattr(make, "__module__", "") != module.__name__:
                continue
            # Routers only keep their parts for later; to be described they need none.
            router: APIRouter = make(*[None] * len(inspect.signature(make).parameters))
            for route in router.routes:
                if isinstance(route, APIRoute | APIWebSocketRoute):
                    yield _listener(module, name, route.path), route


def bodies() -> set[type[msgspec.Struct]]:
    """Return what routes decode their requests' bodies to, with the objects in them."""
    return {part for _, route in routes() for part in _with_parts(_body(route))}


def _listener(module: ModuleType, make: str, path: str) -> str:
    if path.startswith("/admin/"):
        return _ADMIN_SOCKET
    if make == "local_routes":
        return _LOOPBACK
    return _JOINING if module is routes_join or make == "login_routes" else _OPERATORS


def _callers(method: str, path: str) -> str:
    """Return who may call a route, as tried by the test of the table."""
    rows = [one for one in TABLE if (one.method, one.route) == (method.upper(), path)]
    if not rows:
        raise LookupError(f"no row in tests/adversarial/test_authorisation.py: {method} {path}")
    callers = reversed(rows[0].allowed.split())
    return ", ".join(dict.fromkeys(_ROLES.get(one, one) for one in callers))


def _body(route: APIRoute | APIWebSocketRoute) -> type[msgspec.Struct] | None:
    """Return what a route decodes its request's body to."""
    if operation := operation_of(route):
        body: type[msgspec.Struct] = validated_type(operation.body)
        return body if inspect.isclass(body) and issubclass(body, msgspec.Struct) else None
    found = _BODY.search(inspect.getsource(route.endpoint))
    return route.endpoint.__globals__[found[1]] if found else None


def _with_parts(hint: object) -> Iterator[type[msgspec.Struct]]:
    """Yield a body and the objects in it."""
    if inspect.isclass(hint) and issubclass(hint, msgspec.Struct):
        yield hint
        for field in msgspec.structs.fields(hint):
            yield from _with_parts(field.type)
    for argument in get_args(hint):
        yield from _with_parts(argument)


def _described(body: type[msgspec.Struct]) -> list[str]:
    declared = getattr(body, "body_class", None)
    found = msgspec.structs.fields(body)
    for field in found if declared else ():
        field.default = getattr(declared, field.name, msgspec.NODEFAULT)
    fields = ", ".join(map(_field, found))
    return _wrapped(f"{body.__name__:<18}", fields)


def _field(field: msgspec.structs.FieldInfo) -> str:
    """Return a field with its type or default, if these say more than its name."""
    default = _default(field)
    kind = _type(field.type)
    name = f"{field.encode_name}{'' if field.required or default else '?'}"
    if default and kind in {"", "integer", "number"}:
        return f"{name}={default}"
    return f"{name}{':' * bool(kind)}{kind}{'=' * bool(default)}{default}"


def _type(hint: object) -> str:
    """Return a type without spaces; a string is the empty text."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Annotated:
        return _type(arguments[0])
    if origin in {Union, UnionType}:
        kinds = [_type(one) for one in arguments if one not in {type(None), msgspec.UnsetType}]
        return "|".join(kind or "string" for kind in kinds) if len(kinds) > 1 else kinds[0]
    if origin in {tuple, Sequence}:
        return f"{_type(arguments[0])}[]"
    if origin in {dict, Mapping, Literal}:
        return "|".join(arguments) if origin is Literal else "{}"
    if inspect.isclass(hint) and issubclass(hint, Enum):
        return "|".join(member.value for member in hint)
    return _TYPES.get(hint, getattr(hint, "__name__", str(hint)))


def _default(field: msgspec.structs.FieldInfo) -> str:
    match field.default:
        case (
            msgspec.NODEFAULT
            | msgspec.UNSET
            | None
            | ""
            | ()
            | 0
            | msgspec.Struct()
            | Body()
            | Unset()
            | dict()
        ):
            return ""
        case Enum() as member:
            return str(member.value)
        case other:
            return f"{other:g}" if isinstance(other, float) else str(other)


def _rights() -> list[str]:
    """Return the policy's table, asked entry by entry."""
    actions = defaultdict(list)
    for action in Action:
        reaches = ((role, _reach(role, action)) for role in Role)
        who = ", ".join(f"{role}{reach}" for role, reach in reaches if reach is not None)
        actions[who].append(f"`{action}`")
    return [
        "## Rights",
        "",
        "The actions as the audit names them. `anonymous` needs a token or the key of an expired",
        "certificate. A service's certificate has no rights here. A member needs the level in",
        "brackets, which [teams](../how-to/teams.md) grant.",
        "",
        "| who | actions |",
        "|---|---|",
        *(_row([who, ", ".join(names)]) for who, names in actions.items()),
    ]


def _reach(role: Role, action: Action) -> str | None:
    """Return on what a role may do an action: "" is everything, None is nothing."""
    labels = {} if role is Role.MEMBER else {"scope": "x"}
    identity = SpiffeId("example", Kind.OPERATOR, "me")
    me = partial(Principal, identity, "me", role, labels)
    team = Resource("kind", labels={"team": "a"})
    for words, principal, resource in (
        ("", me(), Resource("kind")),
        (" (own labels)", me(), Resource("kind", labels={"scope": "x"})),
        (" (itself)", me(), Resource("kind", owner="me")),
        (" (`view`)", me({("team", "a"): Level.VIEW}), team),
        (" (`control`)", me({("team", "a"): Level.CONTROL}), team),
    ):
        try:
            authorize(principal, action, resource, datetime.fromtimestamp(0, UTC))
        except PermissionDenied:
            continue
        return words
    return None


def _errors() -> Iterator[str]:
    """Yield the table of errors: one row for each kind, with its cases."""
    yield from [
        "## Errors",
        "",
        'An error is `{"code", "message", "retryable"}`. A code never changes. The message may: it',
        "says what is wrong and what to do. It may name an object, and quotes nothing else of the",
        "request.",
        "",
        "A `retryable` error (status 429 or 503) may go away: send the same request again, under",
        "the same request id, to any manager. After an `integrity_error`, stop: repeat nothing",
        "and skip nothing. `InvariantViolation` in a log is a bug that ended the process.",
        "",
        "| code | status | its cases |",
        "|---|---|---|",
    ]
    for kind in ClusterError.__subclasses__():
        cases = ", ".join(
            f"`{case.code}`{f' ({case.status})' * (case.status != kind.status)}"
            for case in _below(kind)
        )
        yield _row([f"`{kind.code}`", str(kind.status), cases])


def _below(cls: type[ClusterError]) -> Iterator[type[ClusterError]]:
    """Yield every class below `cls`, in the order of definition."""
    for child in cls.__subclasses__():
        yield child
        yield from _below(child)
