"""Logging: one event per line, with a constant name and fields.

Secret values, tokens and keys are not filtered here: their types print as redacted. Tracebacks are
not rendered, because their text may quote input.
"""

import json
import logging
import os
import sys
import traceback
from asyncio import CancelledError
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from types import TracebackType
from typing import BinaryIO, Final, TextIO, cast

import msgspec
import structlog

from strongroom.cluster.protocol.daemon import LogStream

_NULL_DEVICE: Final = Path(os.devnull)
_PLAIN: Final = frozenset({str, int, float, bool, type(None)})


class _LibraryFormatter(logging.Formatter):
    """Formats events of libraries; of an exception it keeps only the type and the location."""

    def formatException(self, ei: object) -> str:  # noqa: N802  # logging's name
        """Return the exception's type and location, never its text, which may quote input."""
        if not isinstance(ei, tuple) or ei[0] is None:
            return ""
        return _type_and_location(ei[0], ei[2])


class _JsonLibraryFormatter(_LibraryFormatter):
    """The same as one JSON object, for readers that take the log line by line."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the event with the library's name and its text."""
        # The class above puts the exception below the text.
        text = super().format(record)
        at = datetime.fromtimestamp(record.created, UTC).isoformat().replace("+00:00", "Z")
        level = record.levelname.lower()
        event = {"event": "library.message", "library": record.name, "text": text}
        return json.dumps({**event, "level": level, "timestamp": at})


def _is_no_cancellation(record: logging.LogRecord) -> bool:
    """Return False for the end of a request that a stopping manager cancelled: uvicorn logs it as
    an error of the application."""
    kind = record.exc_info[0] if record.exc_info else None
    return kind is None or not issubclass(kind, CancelledError)


def _type_and_location(kind: type[BaseException], trace: TracebackType | None) -> str:
    frames = traceback.extract_tb(trace)
    at = f" at {frames[-1].filename.rpartition('/')[2]}:{frames[-1].lineno}" if frames else ""
    return f"{kind.__name__}{at}"


def _write_exception(stream: TextIO, exc_info: structlog.typing.ExcInfo) -> None:
    """Write an exception's type and location.

    structlog's default would print the local variables of every frame if `rich` is installed.
    """
    stream.write(_type_and_location(exc_info[0], exc_info[2]))


def _as_json(event: Mapping[str, object], default: Callable[[object], object]) -> bytes:
    """Return an event on one line; `default` converts values that JSON cannot hold."""
    try:
        # Plain types only: msgspec would encode the fields of other objects, also those that their
        # `repr` hides.
        if all(type(value) in _PLAIN for value in event.values()):
            line = msgspec.json.encode(event)
            # Only json.dumps escapes control characters, line separators and direction marks. Text
            # from a node must neither end a line nor hide one on a terminal.
            if line.isascii():
                return line
    except (UnicodeEncodeError, OverflowError):
        pass  # for example a file name that is not valid UTF-8
    return json.dumps(event, default=default).encode()


def configure_logs(log_format: str) -> None:
    """Send every event to stderr, as JSON or as text."""
    # The parent may have closed stderr (`2>&-`): the program starts all the same, without a log.
    stream = sys.stderr
    if stream is None:
        stream = _NULL_DEVICE.open("w", errors="backslashreplace")
    renderer: structlog.typing.Processor
    factory: Callable[..., structlog.typing.WrappedLogger]
    if log_format == "json":
        renderer = structlog.processors.JSONRenderer(serializer=_as_json)
        factory = structlog.BytesLoggerFactory(cast("BinaryIO", LogStream(stream.buffer)))
    else:
        renderer = structlog.dev.ConsoleRenderer(
            colors=stream.isatty(), exception_formatter=_write_exception
        )
        factory = structlog.PrintLoggerFactory(cast("TextIO", LogStream(stream)))
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            renderer,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        logger_factory=factory,
        cache_logger_on_first_use=True,
    )
    # Of libraries (uvicorn, asyncio, grpc), only warnings and errors.
    handler = logging.StreamHandler(stream)
    handler.addFilter(_is_no_cancellation)
    if log_format == "json":
        handler.setFormatter(_JsonLibraryFormatter("%(message)s"))
    else:
        handler.setFormatter(_LibraryFormatter("%(name)s %(levelname)s %(message)s"))
    logging.basicConfig(level=logging.WARNING, handlers=[handler])
