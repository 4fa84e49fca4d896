"""Error messages of both programs for an operating system or a Python that cannot run them."""

import sys

NOT_LINUX = (
    "Strongroom runs only on Linux, and so do the commands that manage a remote cluster; to try it "
    "on this machine, start the lab image with Docker: see docs/how-to/install.md#supported-systems"
)

_LIBRARIES = {"_ctypes": "libffi", "_sqlite3": "SQLite", "_ssl": "OpenSSL", "zlib": "zlib"}
"""The optional modules of the standard library that we need, and the library behind each."""


def explain_missing_module(error: ImportError) -> str:
    """Return the message for a Python that was built without a module that we need, else ""."""
    library = _LIBRARIES.get(error.name or "")
    if library is None:
        return ""
    return (
        f"this Python ({sys.executable}) was built without {library} and lacks the module "
        f"{error.name}; install Strongroom with your distribution's Python, or with conda's or uv's"
    )
