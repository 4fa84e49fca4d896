"""libfaketime, with which a process sees another date: unpacked by `make tools`, or installed."""

from pathlib import Path
from typing import Final

import pytest

_PREFIXES: Final = (Path(__file__).resolve().parents[2] / ".tools/faketime/usr", Path("/usr"))
_DIRECTORIES: Final = ("lib/*-linux-*/faketime", "lib*/*faketime")
"""Debian's and Ubuntu's; then Fedora's, openSUSE's and Arch's."""


def need_faketime() -> Path:
    """Return the library for programs with threads, or skip the test."""
    for prefix in _PREFIXES:
        for directory in _DIRECTORIES:
            for library in prefix.glob(f"{directory}/libfaketimeMT.so.1"):
                return library
    pytest.skip("no libfaketime; `make tools` says how to get it")
