"""Logging: one event per line, with a constant name and fields.

Secret values, tokens and keys print as redacted because of their types. Only a token or key that
somebody pasted in place of a name is filtered here. Tracebacks are not rendered, because their text
may quote input.
"""

import json
import logging
import os
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, BinaryIO, Final, TextIO, cast

import msgspec
import structlog

from strongroom.cluster.host.daemon import LogStream
from strongroom.cluster.host.library_logs import configure_library_logs
from strongroom.cluster.host.tracebacks import describe_failure
from strongroom.cluster.protocol.credential_texts import MARK, redact

_NULL_DEVICE: Final = Path(os.devnull)
_PLAIN: Final = frozenset({str, int, float, bool, type(None)})


def _write_exception(stream: TextIO, exc_info: structlog.typing.ExcInfo) -> None:
    """Write an exception's type and location.

    structlog's default would print the local variables of every frame if `rich` is installed.
    """
    stream.write(describe_failure(exc_info[1]))


def _as_json(event: Mapping[str, object], default: Callable[[object], object]) -> bytes:
    """Encode a log event as one line of JSON.

    `default` converts values that are not serializable, as in `json.dumps`.
    """
    try:
        # Plain types only: msgspec would encode the fields of other objects, also those that their
        # `repr` hides.
        if all(type(value) in _PLAIN for value in event.values()):
            line = msgspec.json.encode(event)
            # Only json.dumps escapes control characters, line separators and direction marks. Text
            # from a node must neither end a line nor hide one on a terminal.
            if line.isascii():
                return line
    except UnicodeEncodeError, OverflowError:
        pass  # for example a file name that is not valid UTF-8
    return json.dumps(event, default=default).encode()


def _redact_line(_logger: object, _method: str, line: Any) -> Any:  # noqa: ANN401  # str or bytes
    if isinstance(line, str):
        return redact(line)
    return redact(line.decode()).encode() if MARK in line else line


def configure_logs(log_format: str) -> None:
    """Configure logging to write to stderr, as JSON or as text according to `log_format`."""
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
            _redact_line,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        logger_factory=factory,
        cache_logger_on_first_use=True,
    )
    configure_library_logs(stream, log_format)
