"""Interprets a Vault client's request, for a service's socket and for a manager alike. Pure.

Some options change what a response means. A script that asks for a wrapping token may log the
response, so it must not get the value instead. Such options are refused. Other unknown options are
ignored, as in Vault. Source: OpenBao's HTTP API, version 2.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import Final

from strongroom.cluster.protocol.errors import InvalidRequest, NotFound

Headers = Iterable[tuple[bytes, bytes]]
"""A request's headers, with names in lower case, and values without surrounding blanks."""
Query = Mapping[str, Sequence[str]]
"""A request's query, as `parse_qs` returns it: without the parameters that are empty."""

_TRUE: Final = frozenset({"1", "t", "T", "true", "TRUE", "True"})
_FALSE: Final = frozenset({"", "0", "f", "F", "false", "FALSE", "False"})
_NO_WRAPPING: Final = re.compile(rb"(0[smh]?)?")
_ROOT_NAMESPACE: Final = frozenset({b"", b"root"})
_LIMIT: Final = re.compile(r"[+-]?[0-9]{1,18}")


def refuse_unimplemented(headers: Headers, query: Query) -> None:
    """Raise InvalidRequest if a request asks for a kind of response that Strongroom lacks."""
    for name, value in headers:
        if name == b"x-vault-wrap-ttl" and not _NO_WRAPPING.fullmatch(value):
            raise InvalidRequest(
                "responses cannot be wrapped here; without a wrap TTL, they come in clear"
            )
        if name == b"x-vault-namespace" and value.strip(b"/") not in _ROOT_NAMESPACE:
            raise InvalidRequest("there are no namespaces here; unset the client's namespace")
    if _is_true(query, "scan"):
        raise InvalidRequest("there is no scan here; list secret/, which has no folders")
    for parameter in ("help", "read_snapshot_id"):
        if parameter in query:
            raise InvalidRequest(f"the parameter `{parameter}` is not supported here")


def is_list(method: str, query: Query) -> bool:
    """Return whether a request asks for a list. Raises InvalidRequest."""
    return method == "LIST" or _is_true(query, "list")


def select_page(names: Iterable[str], query: Query) -> list[str]:
    """Return those of the sorted `names` that the parameters `after` and `limit` select.

    A limit below 1 means no limit. Raises NotFound instead of returning an empty page, because that
    is how a client learns that the list has ended. Raises InvalidRequest for an invalid parameter.
    """
    after, limit = _get_one(query, "after"), _get_one(query, "limit") or "0"
    if not _LIMIT.fullmatch(limit):
        raise InvalidRequest("`limit` takes a whole number")
    following = (name for name in names if name > after)
    page = list(islice(following, int(limit) if int(limit) > 0 else None))
    if not page:
        raise NotFound
    return page


def _is_true(query: Query, name: str) -> bool:
    value = query.get(name, [""])[0]
    if value not in _TRUE and value not in _FALSE:
        raise InvalidRequest(f"`{name}` takes true or false")
    return value in _TRUE


def _get_one(query: Query, name: str) -> str:
    value, *others = query.get(name, [""])
    if others:
        raise InvalidRequest(f"`{name}` takes one value")
    return value
