"""A fake wall clock, shared by the runner and all cluster processes through libfaketime."""

import os
import select
import time
from pathlib import Path

from tests.harness.host.faketime import require_faketime

_FILE = "FAKETIME_TIMESTAMP_FILE"


def build_clock_environment(file: Path) -> dict[str, str]:
    """Return the environment variables that give a process a fake wall clock.

    The process reads the clock's offset from `file` whenever it asks for the time.
    """
    file.write_text("+0")
    return {
        "LD_PRELOAD": str(require_faketime()),
        _FILE: str(file),
        "FAKETIME_NO_CACHE": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",  # with it, threads spin while they wait for the GIL
        "NO_FAKE_STAT": "1",
    }


def is_clock_movable() -> bool:
    """Return whether this process was started with `build_clock_environment`."""
    return _FILE in os.environ


def set_offset(seconds: float) -> None:
    """Set the wall clock `seconds` ahead of real time; monotonic clocks do not move."""
    file = Path(os.environ[_FILE])
    staged = file.with_suffix(".new")
    staged.write_text(f"+{seconds:.0f}")
    staged.replace(file)


def _sleep(seconds: float) -> None:
    select.select([], [], [], seconds)


if is_clock_movable():
    # libfaketime 0.9.10 fails the absolute clock_nanosleep of Python's sleep with EINVAL.
    time.sleep = _sleep
