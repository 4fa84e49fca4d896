"""Finds and configures libfaketime, which shows a process a different date."""

from pathlib import Path
from typing import Final

import pytest

_PREFIXES: Final = (Path(__file__).resolve().parents[3] / ".tools/faketime/usr", Path("/usr"))
_DIRECTORIES: Final = ("lib/*-linux-*/faketime", "lib*/*faketime")
"""Glob patterns for libfaketime's directory: on Debian and Ubuntu, then on other distributions."""

ONLY_THE_DATE: Final = {"FAKETIME_DONT_FAKE_MONOTONIC": "1", "NO_FAKE_STAT": "1"}
"""Variables that leave the monotonic clock and the times of files alone, as a wrong date does.

With some builds of Python, libfaketime would shift the times of files too. An agent and `exec`
would then disagree on whether a file has changed.
"""


def require_faketime() -> Path:
    """Return the path of the thread-safe libfaketime, or skip the test if it is missing."""
    for prefix in _PREFIXES:
        for directory in _DIRECTORIES:
            for library in prefix.glob(f"{directory}/libfaketimeMT.so.1"):
                return library
    pytest.skip("no libfaketime; `make tools` says how to get it")


def build_faketime_environment(clock: Path) -> dict[str, str]:
    """Return environment variables that shift a process's date by the offset in file `clock`."""
    clock.write_text("+0")
    return {
        "LD_PRELOAD": str(require_faketime()),
        "FAKETIME_TIMESTAMP_FILE": str(clock),
        "FAKETIME_CACHE_DURATION": "1",
        **ONLY_THE_DATE,
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",  # with it, threads spin while they wait for the GIL
    }
