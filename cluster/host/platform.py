"""Error messages for running Strongroom on an unsupported operating system or Python build."""

import sys

NOT_LINUX = (
    "Strongroom runs only on Linux, and so do the commands that manage a remote cluster; to try it "
    "on this machine, start the lab image with Docker: see docs/how-to/install.md#supported-systems"
)

_LIBRARIES = {"_ctypes": "libffi", "_sqlite3": "SQLite", "_ssl": "OpenSSL", "zlib": "zlib"}
"""Standard modules that a Python build may lack, with the C library that each requires."""


def explain_missing_module(error: ImportError) -> str:
    """Return advice if `error` shows that Python was built without a needed module, else ""."""
    library = _LIBRARIES.get(error.name or "")
    if library is None:
        return ""
    return (
        f"this Python ({sys.executable}) was built without {library} and lacks the module "
        f"{error.name}; install Strongroom with your distribution's Python, or with conda's or uv's"
    )
