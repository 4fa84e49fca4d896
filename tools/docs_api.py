"""Generates the HTTP API reference and `openapi.json` from the declarations in `protocol/api`."""

import json
import re
import textwrap
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from functools import partial

from strongroom.cluster.api.openapi import Schema, declared_operations, openapi_document
from strongroom.cluster.control.policy import Action, Principal, Resource, Role, authorize
from strongroom.cluster.protocol.api.declaration import Operation
from strongroom.cluster.protocol.errors import ClusterError, PermissionDenied, Reason
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.store.records.members import Level
from tests.harness.security.authorisation_table import DOCKER_TABLE, TABLE

_SUMMARY = re.compile(r"[^;]+?(?=;|\.( |$))")
_ROLES = {"blue-deployer": "deployer", "red-deployer": "deployer", "other-node": "node",
    "red-member": "member", "viewer": "member", "newcomer": "member"}  # fmt: skip
"""Maps each test identity in `authorisation_table.py` to its role, if the two names differ."""

_INTRODUCTION = """\
# HTTP API

The operations of a manager, who may call them, and the fields of their requests.
[openapi.json](openapi.json) also has the query parameters and the responses, as OpenAPI 3.1 for
client generators. Each listener also serves its part at `/openapi.json`. `make docs` writes both
files from `cluster/protocol/api`; do not edit them.

For curl or another client, `strongroom context export --docker DIR` writes your certificate, its
key and the cluster's CA. `DIR/env.sh` has the manager's address:

```sh
curl --cacert DIR/ca.pem --cert DIR/cert.pem --key DIR/key.pem \\
    --data-binary @password.txt "https://MANAGER:7443/v1/secrets?name=db-password"
```

- Request bodies are JSON; unknown fields are refused. A secret's value and a config's content are
  sent as the raw body (`application/octet-stream`), with `name` and `label=KEY=VALUE` in the query.
  Certificates and signing requests are DER in base64.
- A write gets 400, and changes nothing, if it has a query parameter that its operation does not
  take, or several values for one that is no list. A read ignores unknown parameters.
- An empty filter is refused, and so is a `since` that is later than `until`. The cursors `after`
  and `nodes_after` may be empty.
- `Strongroom-Managers` in a response to an operator has the API addresses of the active managers,
  separated by commas. After a 503, send the request to another one, with the same request id.
- Responses may gain fields in later releases, and must not be cached. No response has a secret's
  value, except the sealed one for a node that mounts it.
- A failed request gets an [error](#errors). In a stream of JSON lines, the last line can be
  `{"error": {"code", "message"}}`.
- A request sees every change that was acknowledged before it began, at any manager. The exceptions
  are for [diagnosis and repair](../design/recovery.md#a-manager-that-is-cut-off).
- `Strongroom-Revision` in a response is the revision at which the response is true. In a request,
  it makes a manager with an older store refuse. Streams lack the header. The
  responses of most writes also have a field `revision`.
- `Strongroom-Request-Id` makes a write safe to repeat: 26 random characters out of `a-z` and `2-7`,
  new for each write. For 10 minutes the same caller, id and request get the first response again,
  without a token's text. The id is in every response, in the manager's log and in the audit entry
  of a write, unless a limit refused the request before any work. A refusal is not stored, so an
  earlier attempt that got no response may still take effect after it.
- Lists are ordered by name. For secrets, configs, services and nodes, `limit=1..1000` requests a
  page, which may be shorter; `next` in the response is the `after` of the following page, or null.
  Filters apply first, and an object that exists throughout is listed once. Without `limit`, a
  [long list](limits.md#lists) is refused.
- If a query parameter that is no list has different values, a read uses the last one, and a write
  is refused.
- Where an operation takes `wait=SECONDS`, at most 30, it delays the response until the change in
  question is complete.
- Health checks may send HEAD to `/healthz` and `/readyz`, and to the metrics listener's `/metrics`.

Deployers can see and change only objects that have all of their labels. An operation that takes a
[body](#bodies) is followed by its name in parentheses."""

_SESSION_NOTE = """\
Nodes also open their sessions here, on the WebSocket `/v1/session`."""

_DOCKER_NOTE = """\
Port 7443 also serves these paths, and the same below a version, as in `/v1.41/secrets`. Other paths
below a version respond with 501, or 404 to an inspection. Their fields are Docker's, and
are listed in openapi.json. As in Docker, the case of their names is ignored. Any other field must
be empty."""

_METRICS_NOTE = """\
The metrics listener, on loopback only, serves `/healthz`, `/readyz` and `/metrics` without a
certificate."""

_ADMIN_NOTE = """\
The socket also serves the `/v1` operations whose actions `local-root` [may do](#rights), for when
no operator can connect. [Admin socket](formats.md#admin-socket) shows a response with steps.
Besides root, the manager's own user can open the socket, and so can its hooks."""

_FIELDS_NOTE = """\
A field with `?` or a default may be left out, and one without a type is a string. A `mode` is octal
as a string, such as `"0440"`, and decimal as a number: `288`, not `440`. Only `POST` needs the
`name` of a service. With `global`, `replicas` may be null."""


def openapi_file() -> str:
    """Return the content of `openapi.json`, which describes all of a manager's HTTP endpoints."""
    return json.dumps(openapi_document(), indent=1) + "\n"


def api_page() -> str:
    """Return the API reference."""
    docker = [
        operation for operation in declared_operations() if operation.name.startswith("docker_")
    ]
    own = [operation for operation in declared_operations() if operation not in docker]
    lines = [_INTRODUCTION]
    for heading, operations, note in (
        ("7443: a certificate is required", _served_by("api", own), _SESSION_NOTE),
        ("Docker's API", docker, _DOCKER_NOTE),
        ("7444: no certificate", _served_by("join", own), _METRICS_NOTE),
        ("The admin socket: root only", _served_by("admin", own), _ADMIN_NOTE),
    ):
        lines += ["", f"## {heading}", "", *_list_operations(operations), "", note]
    lines += ["", "## Bodies", "", _FIELDS_NOTE, "", *_list_objects(map(_body_schema, own))]
    return "\n".join([*lines, "", *_rights(), "", *_errors(), "", *_findings(), ""])


def _served_by(
    listener: str, operations: Iterable[Operation[..., object]]
) -> list[Operation[..., object]]:
    return [operation for operation in operations if operation.listener == listener]


def _list_operations(operations: Sequence[Operation[..., object]]) -> Iterator[str]:
    """Yield Markdown lines that list `operations`, grouped by the roles that may call them."""
    groups: defaultdict[str, list[str]] = defaultdict(list)
    for operation in operations:
        summary = _SUMMARY.match(_described(operation)["description"])
        text = summary[0] if summary else ""
        if not operation.name.startswith("docker_") and (body := _type(_body_schema(operation))):
            text += f" ({body})"
        who = _callers(operation) if operation.listener == "api" else ""
        groups[who] += _wrapped(f"{f'{operation.method:<6} {operation.path}':<45}", text)
    yield "```text"
    for number, (who, lines) in enumerate(groups.items()):
        yield from [""] * (number > 0)
        yield from [f"# {who}"] * (who != "")
        yield from lines
    yield "```"


def _callers(operation: Operation[..., object]) -> str:
    """Return the roles that may call `operation`, separated by commas.

    They are read from `authorisation_table.py`, which the tests of access control also use.
    """
    for row in (*TABLE, *DOCKER_TABLE):
        if (row.method, row.route) == (operation.method, operation.path):
            callers = reversed(row.allowed.split())
            return ", ".join(dict.fromkeys(_ROLES.get(caller, caller) for caller in callers))
    raise LookupError(f"no row in tests/harness/security/authorisation_table.py: {operation.name}")


def _described(operation: Operation[..., object]) -> Schema:
    described: Schema = openapi_document()["paths"][operation.path][operation.method.lower()]
    return described


def _body_schema(operation: Operation[..., object]) -> Schema:
    """Return the request body's schema for `operation`, or a string schema if it has no body."""
    part = _described(operation).get("requestBody", {})
    schemas = (media["schema"] for media in part.get("content", {}).values())
    return next(schemas, {"type": "string"})


def _list_objects(schemas: Iterable[Schema]) -> Iterator[str]:
    """Yield Markdown lines that list each object type used in `schemas`, with its fields."""
    components = openapi_document()["components"]["schemas"]
    names: set[str] = set()
    found = list(schemas)
    while new := set(re.findall(r'schemas/(\w+)"', json.dumps(found))) - names:
        names |= new
        found = [components[name] for name in new]
    yield "```text"
    for name in sorted(names):
        yield from _wrapped(f"{name:<20}", ", ".join(_fields(components[name])))
    yield "```"


def _fields(schema: Schema) -> Iterator[str]:
    """Yield a short description of each field in `schema`, such as `uid?:integer` or `uses=1`."""
    for name, field in schema["properties"].items():
        is_required, kind = name in schema["required"], _type(field)
        default = (
            f"{field['default']:g}"
            if isinstance(field.get("default"), float)
            else str(field.get("default", ""))
        )
        default = "" if default in {"0", "False"} else default.replace("True", "true")
        if default and kind in {"", "integer", "number"}:
            yield f"{name}={default}"
        else:
            mark = "" if is_required or default else "?"
            yield f"{name}{mark}{':' * bool(kind)}{kind}{'=' * bool(default)}{default}"


def _type(schema: Schema) -> str:
    """Return a compact name for a schema's type, or "" for a string."""
    if "$ref" in schema:
        return str(schema["$ref"]).rpartition("/")[2]
    if "anyOf" in schema:
        return "|".join(kind or "string" for kind in map(_type, schema["anyOf"]))
    if "enum" in schema:
        return "|".join(map(str, schema["enum"]))
    if "prefixItems" in schema:
        return f"[{','.join(_type(item) or 'string' for item in schema['prefixItems'])}]"
    if "items" in schema:
        item = _type(schema["items"])
        return f"({item})[]" if "|" in item else f"{item}[]"
    if schema.get("type") == "object":
        return f"{{{_type(schema['additionalProperties'])}}}"
    if schema.get("type") == "string":
        return "bytes" if "format" in schema else str(schema.get("contentEncoding", ""))
    return str(schema.get("type", "any"))


def _wrapped(start: str, text: str) -> list[str]:
    """Wrap `text` into lines with a hanging indent, and begin the first line with `start`."""
    indent = " " * (len(start) + 2)
    lines = textwrap.wrap(text, 116 - len(indent), break_on_hyphens=False, break_long_words=False)
    return [f"{start}  {lines[0]}", *(f"{indent}{line}" for line in lines[1:])]


def _row(cells: list[str]) -> str:
    return f"| {' | '.join(cells)} |"


def _rights() -> list[str]:
    """Return the Markdown section that shows which roles may perform each action.

    Its table is built by evaluating the real access policy for every role and action.
    """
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
    """Return the note that follows `role` in the table of who may perform `action`.

    A note such as " (own labels)" limits the right to certain objects. An empty string means that
    there is no limit. None means that the role lacks the right.
    """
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
    """Yield the Markdown section on errors, with a row for each base class and its subclasses."""
    yield from [
        "## Errors",
        "",
        'An error is `{"code", "message", "retryable"}`. A code never changes. The message may: it',
        "says what is wrong and what to do. It may name an object, and quotes nothing else of the",
        "request.",
        "",
        "If a code covers cases that a client must tell apart, the error also has a `reason`,",
        f"one of {', '.join(f'`{reason}`' for reason in Reason)}.",
        "Treat an unknown reason like a missing one.",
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
            if "code" in vars(case)
        )
        yield _row([f"`{kind.code}`", str(kind.status), cases])


def _findings() -> Iterator[str]:
    """Yield the Markdown section that lists the problem codes of `GET /v1/status`."""
    yield from [
        "## Findings",
        "",
        "Each finding of `GET /v1/status` has a `code`, which never changes; later releases may",
        "add codes. Its `objects` name what it is about. Do not parse its texts.",
        "",
        "```text",
        *textwrap.wrap(" ".join(sorted(Code)), 116),
        "```",
    ]


def _below(cls: type[ClusterError]) -> Iterator[type[ClusterError]]:
    """Yield all direct and indirect subclasses of `cls`, depth first, in order of definition."""
    for child in cls.__subclasses__():
        yield child
        yield from _below(child)
