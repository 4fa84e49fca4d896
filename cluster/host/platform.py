"""Messages that depend on the operating system, the Python build, or the installation."""

import os
import sys

from strongroom.cluster.protocol.dev_paths import get_default_path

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


def has_unit(daemon: str) -> bool:
    """Return whether the systemd unit of `daemon`, "manager" or "agent", is installed."""
    return os.access(get_default_path(f"/etc/systemd/system/strongroom-{daemon}.service"), os.F_OK)


def advise_on_unit(daemon: str) -> str:
    """Return advice for a `daemon` that does not respond, or "" if it has no systemd unit."""
    advice = f"check the {daemon} with `systemctl status strongroom-{daemon}`"
    return advice if has_unit(daemon) else ""
