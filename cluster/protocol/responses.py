"""Parses a manager's JSON responses, including error responses and streamed JSON lines."""

import json
from typing import Final

from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.errors import (
    ClusterError,
    Conflict,
    InternalFailure,
    InvalidRequest,
    MalformedMessage,
    NotFound,
    PayloadTooLarge,
    PermissionDenied,
    TooManyRequests,
    Unauthenticated,
    Unavailable,
)
from strongroom.cluster.protocol.https_client import Response

_BY_STATUS: Final[dict[int, type[ClusterError]]] = {
    400: InvalidRequest,
    401: Unauthenticated,
    403: PermissionDenied,
    404: NotFound,
    405: NotFound,
    409: Conflict,
    413: PayloadTooLarge,
    429: TooManyRequests,
    503: Unavailable,
}
"""The error class for each HTTP status, used if a newer manager sends an unknown error code."""


def checked(response: Response) -> bytes:
    """Return the body of `response` on success; otherwise raise the error that it reports."""
    error = error_of(response.status, response.body)
    if error is not None:
        raise error
    return response.body


def error_of(status: int, body: bytes) -> ClusterError | None:
    """Return the exception that an HTTP response reports, or None if `status` is a success."""
    if status < 300:  # noqa: PLR2004  # HTTP successes end there
        return None
    if status < 400:  # noqa: PLR2004  # HTTP errors start at 400
        return MalformedMessage("the answer is a redirect; check the names and the address")
    try:
        content = json.loads(body)
    except ValueError, RecursionError:
        content = None
    if not isinstance(content, dict):
        content = {}
    return stated_error(content, status)


def stated_error(content: dict[str, object], status: int = 500) -> ClusterError:
    """Return the exception that the JSON error body `content` describes.

    If the body's error code is unknown, the HTTP `status` determines the exception class.
    """
    stated = content.get("message"), content.get("reason")
    known = _BY_STATUS.get(status, InternalFailure).code
    error = errors.error_of(content.get("code"), *stated) or errors.error_of(known, *stated)
    return error or InternalFailure()


def parse(body: bytes) -> dict[str, object]:
    """Parse `body` as a JSON object, or raise MalformedMessage."""
    try:
        content = json.loads(body) if body else {}
    except ValueError, RecursionError:
        content = None
    if not isinstance(content, dict):
        raise MalformedMessage(
            "the manager's answer cannot be read; check its address and that the versions match"
        )
    return content


def parse_line(line: bytes, what: str) -> dict[str, object]:
    """Parse one line of a streamed response as a JSON object; raise any error that it reports.

    `what` names the stream's content in error messages.
    """
    try:
        content = json.loads(line)
    except ValueError, RecursionError:
        content = None
    if not isinstance(content, dict):
        raise MalformedMessage(
            f"the manager's {what} cannot be read; use the `strongroom` of the manager's release"
        )
    error = content.get("error")
    if isinstance(error, dict):
        raise stated_error(error)
    return content
