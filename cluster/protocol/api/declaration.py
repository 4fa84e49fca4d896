"""How an operation of the API is declared, once for the manager and for its clients.

Clients and managers share one declaration, so they cannot disagree about paths and fields. The API
reference is generated from it too. A declaration is a function with a signature but no code::

    @operation("PATCH", "/v1/teams/{name}")
    def update_team(name: str, *, body: TeamUpdate, keep_services: bool = False) -> Team:
        '''Change a team.'''

- Positional parameters fill in the URL path. Keyword parameters, except `body`, form the query.
  A write refuses any other query parameter, so one that clients still send must stay declared.
- `body` is a `Body` for JSON, `SecretBytes` for a secret value, or `bytes` for a file.
- The result is a `TypedDict` for JSON, `Iterator[TypedDict]` for JSON lines, or `bytes` for a file.

A client calls the function to get an `ApiRequest`, and sends that. The manager registers a handler
with the same signature (`cluster.api.router`). So mypy checks both sides against one declaration.

Every command imports this module, so it uses only modules that load quickly: msgspec and
dataclasses would make each command a third slower.
"""

import json
from binascii import b2a_base64
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum
from typing import (
    Any,
    Final,
    Literal,
    NotRequired,
    Self,
    TypedDict,
    cast,
    dataclass_transform,
    get_args,
)
from urllib.parse import quote

from strongroom.cluster.protocol.api.checked import checked_response
from strongroom.cluster.protocol.errors import InvalidName, InvalidRequest
from strongroom.cluster.protocol.responses import parse_line
from strongroom.cluster.protocol.secret_bytes import SecretBytes

Method = Literal["GET", "POST", "PUT", "PATCH", "DELETE"]
Listener = Literal["api", "join", "metrics", "admin"]

JSON_TYPE: Final = "application/json"
BYTES_TYPE: Final = "application/octet-stream"
LINES_TYPE: Final = "application/x-ndjson"
_NOT_UTF8: Final = "an argument is not UTF-8; check the terminal's encoding"


class Unset(Enum):
    """A sentinel that distinguishes an omitted request field from an explicit null."""

    UNSET = "unset"


UNSET: Final = Unset.UNSET


class Bounds:
    """The limits of a field or query parameter: `Annotated[int, Bounds(ge=1)]`."""

    def __init__(self, **limits: float | str) -> None:
        """Store the limits, which may be any of `ge`, `gt`, `le`, `max_length` and `pattern`."""
        self.limits: Mapping[str, Any] = limits


@dataclass_transform(kw_only_default=True, frozen_default=True)
class Body:  # noqa: PLW1641  # compared by its fields, some of which have no hash
    """A JSON request body. Subclasses declare fields and defaults, as a dataclass does.

    Only the fields that were passed are sent, because a manager refuses fields that it does not
    know. A trailing underscore, as in `global_`, is not part of the name in JSON.
    """

    def __init__(self, **fields: object) -> None:
        vars(self).update(fields)

    def __eq__(self, other: object) -> bool:
        if type(other) is not type(self):
            return NotImplemented
        names = vars(self).keys() | vars(other).keys()
        return all(getattr(self, name, UNSET) == getattr(other, name, UNSET) for name in names)

    def __repr__(self) -> str:
        # A body may hold a token or a key.
        return f"{type(self).__name__}(<redacted>)"

    def without_nulls(self) -> Self:
        """Return the body without the fields that are None, such as flags that were not given."""
        return type(self)(
            **{name: value for name, value in vars(self).items() if value is not None}
        )

    def without_defaults(self) -> Self:
        """Return a copy of the request body without the fields that have their default value.

        An older manager rejects a request with a field that it does not know. Omitting unused
        fields lets that manager accept the request.
        """
        cls, fields = type(self), vars(self).items()
        return cls(**{name: value for name, value in fields if value != getattr(cls, name, UNSET)})

    def over(self, base: Body | Mapping[str, object] | None) -> Self:
        """Return a new body that merges this body over `base`, like `{**base, **self}`.

        `base` may come from a newer manager, and have fields that this client does not know. Those
        fields are preserved, so that an update does not reset them.
        """
        inherited = vars(base) if isinstance(base, Body) else base or {}
        own = {name.rstrip("_") for name in vars(self)}
        others = {name: value for name, value in inherited.items() if name.rstrip("_") not in own}
        return type(self)(**others, **vars(self))

    def to_json(self) -> dict[str, Any]:
        """Return the explicitly set fields as a JSON-compatible dict, with bytes in base64."""
        fields = vars(self).items()
        return {name.rstrip("_"): _to_json(value) for name, value in fields if value is not UNSET}


def _to_json(value: object) -> object:
    match value:
        case Body():
            return value.to_json()
        case bytes():
            return b2a_base64(value, newline=False).decode()
        case list() | tuple():
            return [_to_json(item) for item in value]
        case Mapping():
            return {key: _to_json(item) for key, item in value.items()}
        case _:
            return value


class Written(TypedDict):
    """The base class of responses to writes. `revision` identifies the write's transaction."""

    revision: NotRequired[str]


class Page(TypedDict):
    """The base class of paginated lists.

    A request with a `limit` gets one page. To get the following page, send the response's `next` as
    the query parameter `after`.
    """

    next: NotRequired[str | None]


class Error(TypedDict):
    """The response to a failed request. If `retryable` is true, a retry may succeed.

    Some errors have a `reason`, which says which case of their `code` they are.
    """

    code: str
    message: str
    retryable: bool
    reason: NotRequired[str]


class StreamError(TypedDict):
    """An error that occurred in a streamed response after the HTTP status was sent."""

    code: str
    message: str


class ErrorLine(TypedDict):
    """The last line of a stream that failed."""

    error: StreamError


class ApiRequest[R]:
    """A request that is ready to be sent, and the type of its response."""

    def __init__(
        self,
        declared: Operation[..., R],
        path: str,
        query: list[tuple[str, str]],
        body: Body | SecretBytes | bytes | None,
    ) -> None:
        self.operation: Final = declared
        self.method = declared.method
        self.path = path
        self.query = query
        self._body = body

    @property
    def target(self) -> str:
        """The URL path and query string. Raises InvalidRequest for a non-UTF-8 query value."""
        return self.path + query_text(self.query)

    @property
    def headers(self) -> dict[str, str]:
        """The headers that describe the body."""
        if self._body is None:
            return {}
        return {"content-type": JSON_TYPE if isinstance(self._body, Body) else BYTES_TYPE}

    def encode_body(self) -> SecretBytes | None:
        """Return the encoded request body. Raises InvalidRequest for a non-UTF-8 field."""
        if not isinstance(self._body, Body):
            return SecretBytes(self._body) if isinstance(self._body, bytes) else self._body
        try:
            # With ensure_ascii, a byte that is not UTF-8 would become text that no manager accepts.
            return SecretBytes(json.dumps(self._body.to_json(), ensure_ascii=False).encode())
        except UnicodeEncodeError:
            raise InvalidRequest(_NOT_UTF8) from None

    def typed_response(self, content: Mapping[str, object]) -> R:
        """Return a parsed response as the declared type; its fields are checked when read."""
        return cast("R", checked_response(content, self.operation.response))

    def parse_line[Line](self: ApiRequest[Iterator[Line]], line: bytes, what: str) -> Line:
        """Parse one JSON line of a streamed response.

        If the manager sent an error in that line, the error is raised. `what` names the stream in
        error messages.
        """
        declared = get_args(self.operation.response)[0]
        return cast("Line", checked_response(parse_line(line, what), declared))


class Operation[**P, R]:
    """A declared API operation. Calling it builds an `ApiRequest` without sending it."""

    def __init__(
        self,
        function: Callable[P, R],
        method: Method,
        path: str,
        status: int,
        listener: Listener,
        other_statuses: Mapping[int, str],
        media_type: str,
    ) -> None:
        self.function: Final = function
        self.name = function.__name__
        self.method = method
        self.path = path
        self.status = status
        self.listener = listener
        self.other_statuses = other_statuses
        self.media_type = media_type
        code = function.__code__
        self.path_parameters = code.co_varnames[: code.co_argcount]
        self.defaults: Mapping[str, object] = function.__kwdefaults__ or {}
        self.types: dict[str, Any] = dict(function.__annotations__)
        """The types of the parameters in the path and in the query."""
        self.response: Any = self.types.pop("return")
        self.body: Any = self.types.pop("body", None)
        self.query_parameters = [name for name in self.types if name not in self.path_parameters]

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> ApiRequest[R]:
        """Build an `ApiRequest` for this operation from the arguments.

        The query string leaves out None and default values. Each path argument must be non-empty,
        valid text without a slash. Otherwise InvalidName is raised.
        """
        self.function(*args, **kwargs)  # has no code, but raises TypeError for wrong arguments
        arguments: dict[str, Any] = dict(zip(self.path_parameters, args, strict=False), **kwargs)
        segments = {name: _path_segment(arguments.pop(name)) for name in self.path_parameters}
        body = arguments.pop("body", None)
        query = [
            (name, _query_value(item))
            for name, value in arguments.items()
            if value is not None and value != self.defaults.get(name)
            for item in (value if isinstance(value, list | tuple) else [value])
        ]
        return ApiRequest(self, self.path.format_map(segments), query, body)


def operation[**P, R](
    method: Method,
    path: str,
    *,
    status: int = 200,
    listener: Listener = "api",
    other_statuses: Mapping[int, str] | None = None,
    media_type: str = "",
) -> Callable[[Callable[P, R]], Operation[P, R]]:
    """Return a decorator that declares an API operation from a function's signature.

    - `status` is the HTTP status of a successful response.
    - `listener` says which of the manager's sockets serves the operation.
    - `other_statuses` describes further HTTP statuses whose responses have the same type.
    - `media_type` replaces the default Content-Type if the response is a file or a stream.
    """
    return lambda function: Operation(
        function, method, path, status, listener, other_statuses or {}, media_type
    )


def query_text(query: Sequence[tuple[str, str]]) -> str:
    """Encode `query` as a URL query string with a leading "?", or as "" if it is empty.

    Raises InvalidRequest if a value is not valid UTF-8.
    """
    if not all(_is_text(value) for _, value in query):
        raise InvalidRequest(_NOT_UTF8)
    pairs = [f"{quote(key, safe='')}={quote(value, safe='')}" for key, value in query]
    return "?" + "&".join(pairs) if pairs else ""


def _query_value(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _path_segment(value: object) -> str:
    """Percent-encode `value` as one URL path segment, so that it cannot alter the route."""
    name = str(value)
    if not name or "/" in name or not _is_text(name):
        raise InvalidName
    return quote(name, safe="")


def _is_text(word: str) -> bool:
    """Return whether `word` can be encoded as UTF-8.

    If a command-line argument has invalid bytes, Python turns them into surrogate characters, which
    cannot be encoded.
    """
    return not any("\ud800" <= char <= "\udfff" for char in word)
