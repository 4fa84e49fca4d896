"""Records which of the product's functions a program calls, in order, across processes.

    python tests/harness/documentation/call_trace.py TRACE PROGRAM [ARGUMENT ...]

TRACE gets a line `PATH::QUALIFIED_NAME` for each call in the checkout; a coroutine counts again
whenever it resumes. Several processes may append to one file.
"""

import os
import re
import runpy
import sys
import threading
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
_TRACED = ("agent/", "cluster/", "docs/")


def _format_call(code):
    """Return a function's line in the trace, or nothing if it is not the product's."""
    path = Path(code.co_filename).resolve()
    relative = path.relative_to(ROOT).as_posix() if path.is_relative_to(ROOT) else ""
    is_traced = relative.startswith(_TRACED) and not code.co_name.startswith("<")
    return f"{relative}::{code.co_qualname}\n".encode() if is_traced else b""


def record_calls(trace):
    """Log each later function call to the file `trace`, unbuffered in case of a kill."""
    descriptor = os.open(trace, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    lines = {}

    def on_call(frame, _event, _argument):
        code = frame.f_code
        if (line := lines.get(code)) is None:
            line = lines[code] = _format_call(code)
        if line:
            os.write(descriptor, line)

    threading.settrace(on_call)
    sys.settrace(on_call)


def build_traced_command(trace, program):
    """Return the start of a command line that runs a Python program with a trace."""
    return [sys.executable, __file__, str(trace), str(program)]


def list_reading_path(heading):
    """Return the functions that a section of docs/design/reading-path.md names, in order."""
    from tests.harness.documentation.pages import read_section

    named = re.findall(
        r"`(\S+\.py::\S+)`", read_section(ROOT, f"docs/design/reading-path.md#{heading}")
    )
    assert named
    return named


if __name__ == "__main__":
    del sys.path[0]  # this directory's modules would hide others of the same names
    trace_file, sys.argv = sys.argv[1], sys.argv[2:]
    record_calls(trace_file)
    runpy.run_path(sys.argv[0], run_name="__main__")
