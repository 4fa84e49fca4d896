"""Tests the log format: each event is one line of JSON, and secret values are redacted."""

import json
import subprocess
import sys
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path

import pytest

from strongroom.cluster.protocol.secret_bytes import SecretBytes

ROOT = Path(__file__).parents[2]
WRITING = """
import structlog
from strongroom.cluster.logs import configure_logs
from tests.unit.test_logs import LOGGED
configure_logs("json")
for name, value in LOGGED.items():
    structlog.get_logger().info("test.event", name=name, value=value)
"""


LIBRARY = "import logging; logging.getLogger('uvicorn').warning('something')\n"


class Colour(StrEnum):
    RED = "red"


@dataclass
class Hiding:
    """An object whose `repr` omits a field."""

    shown: int = 1
    hidden: str = field(default="canary-77b0", repr=False)


LOGGED = {
    "text": 'a\u00e9\n"b',
    "controls": "".join(map(chr, range(0x80, 0xA0))),
    "lines": "a\u2028b\u2029c\u0085d",
    "directions": "\u202a\u202e\u2066\u2069\u200f\u061c",
    "numbers": 1.5,
    "nothing": None,
    "large": 1 << 70,
    "no text": "\udcff",
    "list": [1, "two"],
    "enumeration": Colour.RED,
    "bytes": b"raw",
    "hiding": Hiding(),
    "secret": SecretBytes(b"canary-77b0"),
}  # fmt: skip
EXPECTED = {
    **LOGGED, "bytes": repr(b"raw"), "hiding": "Hiding(shown=1)",
    "secret": "SecretBytes(<redacted>)",
}  # fmt: skip


def test_each_log_event_is_one_json_line_with_secret_values_redacted() -> None:
    written = subprocess.run(
        [sys.executable, "-c", WRITING], capture_output=True, check=True, timeout=60, cwd=ROOT
    ).stderr
    events = [json.loads(line) for line in written.splitlines()]
    assert {event["name"]: event["value"] for event in events} == EXPECTED
    assert {(event["event"], event["level"]) for event in events} == {("test.event", "info")}
    assert all(event["timestamp"].endswith("Z") for event in events)
    assert b"canary-77b0" not in written
    assert written.isascii(), "non-ASCII text must be escaped, or it could control a terminal"


def test_library_log_message_is_written_as_json() -> None:
    program = (
        f"from strongroom.cluster.logs import configure_logs\nconfigure_logs('json')\n{LIBRARY}"
    )
    written = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, check=True, timeout=60, cwd=ROOT
    ).stderr
    event = json.loads(written)
    assert event["library"] == "uvicorn"
    assert event["text"] == "something"
    assert event["level"] == "warning"


@pytest.mark.parametrize("log_format", ["json", "text"])
def test_logging_does_not_crash_a_process_started_with_stderr_closed(log_format: str) -> None:
    program = WRITING.replace('"json"', repr(log_format)) + LIBRARY + "print('started')"
    command = 'exec "$0" -c "$1" 2>&-'
    done = subprocess.run(
        ["/bin/sh", "-c", command, sys.executable, program],
        stdout=subprocess.PIPE, check=False, timeout=60, cwd=ROOT,
    )  # fmt: skip
    assert done.returncode == 0
    assert done.stdout.splitlines()[-1:] == [b"started"]


FAILING = """
import logging, structlog
def fail():
    held = "".join(["canary", "-77b0"])
    try:
        raise ValueError(held)
    except ValueError:
        structlog.get_logger().error("test.failed", exc_info=True)
        logging.getLogger("asyncio").exception("a library's")
"""
AS_SHIPPED = (
    "from strongroom.cluster.logs import configure_logs; configure_logs({log_format!r}); fail()"
)
AS_STRUCTLOG_WOULD = """
import sys
structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
fail()
"""


def capture_failure_log(then: str) -> str:
    command = [sys.executable, "-c", FAILING + then]
    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60, cwd=ROOT)
    assert "test.failed" in done.stderr
    return done.stderr


@pytest.mark.threat("T-18")
@pytest.mark.parametrize("log_format", ["json", "text"])
def test_exception_is_logged_without_its_text_and_local_variables(log_format: str) -> None:
    """An exception's message or local variables may contain a secret, and structlog prints them by
    default. Both must be left out of Strongroom's and its libraries' logs.
    """
    logged = capture_failure_log(AS_SHIPPED.format(log_format=log_format))
    assert "ValueError at <string>:" in logged
    assert "canary-77b0" not in logged
    assert "canary-77b0" in capture_failure_log(AS_STRUCTLOG_WOULD)


@pytest.mark.threat("T-228")
@pytest.mark.parametrize("log_format", ["json", "text"])
def test_key_that_was_given_as_a_name_is_not_logged(log_format: str) -> None:
    program = (
        "import structlog\nfrom strongroom.cluster.logs import configure_logs\n"
        f"configure_logs({log_format!r})\n"
        "structlog.get_logger().info('test.event', names=['SRRECV-1-' + '-'.join(['CANARY2'] * 8)])"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=True
    )
    assert "SRRECV-1-[redacted]" in done.stderr
    assert "CANARY" not in done.stderr
