"""libfaketime, with which a process sees another date: unpacked by `make tools`, or installed."""

from pathlib import Path
from typing import Final

import pytest

_PREFIXES: Final = (Path(__file__).resolve().parents[3] / ".tools/faketime/usr", Path("/usr"))
_DIRECTORIES: Final = ("lib/*-linux-*/faketime", "lib*/*faketime")
"""Debian's and Ubuntu's; then Fedora's, openSUSE's and Arch's."""


def need_faketime() -> Path:
    """Return the library for programs with threads, or skip the test."""
    for prefix in _PREFIXES:
        for directory in _DIRECTORIES:
            for library in prefix.glob(f"{directory}/libfaketimeMT.so.1"):
                return library
    pytest.skip("no libfaketime; `make tools` says how to get it")


def clock_environment(clock: Path) -> dict[str, str]:
    """Return what makes a process read its calendar time with the offset in `clock`."""
    clock.write_text("+0")
    return {
        "LD_PRELOAD": str(need_faketime()),
        "FAKETIME_TIMESTAMP_FILE": str(clock),
        "FAKETIME_CACHE_DURATION": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",  # with it, threads spin while they wait for the GIL
    }
