"""Configures logging for third-party libraries and uncaught exceptions.

An exception's message is never logged, because it may contain a secret.
"""

import json
import logging
import re
import sys
import threading
from asyncio import CancelledError
from datetime import UTC, datetime
from typing import Final, TextIO

from strongroom.cluster.host.tracebacks import describe_failure

_DETAILS: Final = re.compile(r"[\n(<:].*", re.DOTALL)


class _LibraryFormatter(logging.Formatter):
    """Formats a library's log record as one line of text or JSON."""

    def __init__(self, log_format: str) -> None:
        super().__init__()
        self._is_json = log_format == "json"

    def format(self, record: logging.LogRecord) -> str:
        """Return a log line with the record's logger name, level and message."""
        if record.exc_info and (error := record.exc_info[1]) is not None:
            # asyncio continues with the exception's repr, or with the arguments of a callback.
            text = f"{_DETAILS.sub('', str(record.msg)).strip()}: {describe_failure(error)}"
        else:
            text = record.getMessage()
        if not self._is_json:
            return f"{record.name} {record.levelname} {text}"
        at = datetime.fromtimestamp(record.created, UTC).isoformat().replace("+00:00", "Z")
        event = {"event": "library.message", "library": record.name, "text": text}
        return json.dumps({**event, "level": record.levelname.lower(), "timestamp": at})


def _is_no_cancellation(record: logging.LogRecord) -> bool:
    """Return True unless the log record reports a CancelledError. This is a logging filter.

    A manager cancels its open requests when it shuts down. That is normal, but uvicorn logs each
    cancellation as an error.
    """
    kind = record.exc_info[0] if record.exc_info else None
    return kind is None or not issubclass(kind, CancelledError)


def _log_uncaught(error: BaseException | None) -> None:
    if isinstance(error, Exception):
        logging.getLogger("python").error("uncaught exception", exc_info=error)


def configure_library_logs(stream: TextIO, log_format: str) -> None:
    """Log the warnings and errors of libraries (uvicorn, asyncio, grpc), and uncaught errors."""
    handler = logging.StreamHandler(stream)
    handler.addFilter(_is_no_cancellation)
    handler.setFormatter(_LibraryFormatter(log_format))
    logging.basicConfig(level=logging.WARNING, handlers=[handler])
    # A program that calls us and has set up logging itself keeps its hooks too.
    if handler in logging.getLogger().handlers:
        sys.excepthook = lambda _kind, error, _trace: _log_uncaught(error)
        sys.unraisablehook = lambda failure: _log_uncaught(failure.exc_value)
        threading.excepthook = lambda failure: _log_uncaught(failure.exc_value)
