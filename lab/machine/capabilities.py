"""Detects which features of the lab work on this machine, by trying each feature.

- *isolation*: each service gets its own uid and namespaces.
- *delivery*: secrets are written to a tmpfs.

Delivery can work without isolation. The services then share an existing tmpfs, as in `strongroom
dev`.
"""

import subprocess
from dataclasses import dataclass
from enum import StrEnum

from strongroom.cluster.features.dev.directory import find_memory_directories
from strongroom.cluster.host.memory import active_swaps
from strongroom.lab.machine.layout import PYTHON

SWAP_WARNING = """Swap is active, and a tmpfs cannot be kept out of it here: that needs Linux 6.4,
outside a rootless container. Keys and secrets may reach a disk, so use example values only."""
NOT_ISOLATED = """In this run, services are not isolated: they all run as you, and can read each
other's files."""
NEEDS_MOUNTS = "no right to mount and to change uids"
NEEDS_TMPFS = "this account may not mount a tmpfs, and can write to no existing one"
_TIMEOUT_S = 20.0
_OLDEST_PYTHON = "import sys; sys.exit(sys.version_info < (3, 11))"
_SERVICE_UID = ("setpriv", "--reuid=24101", "--regid=24101", "--clear-groups")
_OPTIONS = "size=64k,nosuid,nodev,noexec"


class Means(StrEnum):
    """The means by which the lab's agents get a tmpfs for the secret files."""

    KERNEL = "kernel mounts"
    GIVEN = "volumes of a container engine"
    SHARED = "directories on a tmpfs that exists already"
    NONE = "none"


@dataclass(frozen=True, slots=True)
class Capabilities:
    """The result of testing which lab features work on this machine."""

    means: Means
    why_no_delivery: str
    """The reason why secrets cannot be delivered; empty if they can."""
    why_no_isolation: str
    """The reason why services cannot be isolated; empty if they can."""
    allows_swap: bool = False
    """Whether the agents must be allowed to use a tmpfs that can be swapped to disk."""
    refusal: str = ""
    """The system's error message from the attempt to mount and to change uids, for `--verbose`."""


def probe() -> Capabilities:
    """Test whether this user can deliver secrets and isolate services on this machine."""
    if _find_error([PYTHON, "-I", "-c", _OLDEST_PYTHON]):
        reason = f"{PYTHON} is missing or older than 3.11, and the applications run on it"
        return Capabilities(Means.NONE, reason, reason)
    alone = ["unshare", "--mount", "--ipc", "--pid", "--fork"]
    lacks_noswap = bool(_find_error([*alone, *_mount("noswap")]))
    refusal = _find_error([*alone, *_mount()]) if lacks_noswap else ""
    refusal = refusal or _find_error([*_SERVICE_UID, "true"])
    if refusal:
        isolation = NEEDS_MOUNTS
    elif _find_error([*_SERVICE_UID, PYTHON, "-I", "-c", ""]):
        isolation = f"other uids cannot run {PYTHON}; install 3.11 or later as /usr/bin/python3"
    else:
        return Capabilities(Means.KERNEL, "", "", lacks_noswap and bool(active_swaps()))
    if not find_memory_directories():
        return Capabilities(Means.NONE, NEEDS_TMPFS, isolation, refusal=refusal)
    return Capabilities(Means.SHARED, "", isolation, refusal=refusal)


def _mount(*options: str) -> list[str]:
    return ["mount", "-t", "tmpfs", "-o", ",".join((_OPTIONS, *options)), "strongroom-lab", "/mnt"]


def _find_error(command: list[str]) -> str:
    """Run a command; return its error message, or an empty string on success."""
    try:
        done = subprocess.run(command, capture_output=True, timeout=_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"{command[0]}: {error}"
    if done.returncode == 0:
        return ""
    said = done.stderr.decode(errors="replace").strip().splitlines()
    return said[-1] if said else f"{command[0]} ended with {done.returncode}"
