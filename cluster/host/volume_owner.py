"""Keeps two installations on one machine from erasing each other's Docker volumes.

An agent on the host and the small cluster's agent in its container both mount their volumes in
`/run/strongroom-agent`. A starting agent erases every mount there that it does not know, because
it may be left from the time before the agent's data were deleted. If the two agents take turns, the
second one would empty the running containers of the first.

So each agent notes where it runs and which node it is. An agent refuses to start only on proof: the
note names another place and another node, and a running container uses one of the volumes. Agents
before 0.9.0 write no note. `packaging/small-cluster/volumes.sh` reads the note too.
"""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.name_lists import join_first

CONTAINER_ID: Final = re.compile(rb"[0-9a-f]{64}")
"""Matches a container's id in the name of its cgroup."""
SWITCH_PAGE: Final = "docs/how-to/compose.md#switch-installations"
_ENGINE_PLACE: Final = re.compile(r"/safe-mount[0-9]+$|/[0-9a-f]{64}/merged/")
"""Matches the host paths of Docker's own temporary mounts of a volume.

Docker creates such mounts for `docker cp`, and for the mount option `subpath`.
"""
_NOTE: Final = "volumes-owner"
_OWNERS: Final = {"host": "the agent on the host", "container": "the small cluster"}
_SHORT_ID: Final = 12
_MOST_NAMED: Final = 5


def claim_volumes(run_dir: Path, node_id: str) -> None:
    """Note that the volumes in `run_dir` now belong to this process, the agent of `node_id`."""
    with suppress(OSError):  # a full /run must not keep the services from their files
        (run_dir / _NOTE).unlink(missing_ok=True)
        (run_dir / _NOTE).write_text(f"{_find_place(run_dir)} {node_id}\n")
        (run_dir / _NOTE).chmod(0o644)


def refuse_foreign_volumes(run_dir: Path, node_id: str = "") -> None:
    """Raise Conflict if running containers use the other installation's volumes in `run_dir`.

    `node_id` is the node whose agent is about to start, if that is known. An agent may move into a
    container or out of one together with its data, and then keeps its volumes.
    """
    try:
        place, owner_id = (run_dir / _NOTE).read_text().split()
    except OSError, ValueError:
        return
    if place not in _OWNERS or place == _find_place(run_dir) or owner_id == node_id:
        return
    if users := _list_users(run_dir / "volumes"):
        raise Conflict(
            f"running containers ({join_first(users, _MOST_NAMED)}) have their secrets from "
            f"{_OWNERS[place]}, and a second agent would erase them; keep that installation, or "
            f"move to this one: see {SWITCH_PAGE}"
        )


def is_inherited(place: str, volume: Path) -> bool:
    """Return whether a container sees a volume only by accident, through a parent directory.

    For example, a container with `-v /:/hostfs` inherits every mount of the host. `place` is the
    mount point in the container, and `volume` is the volume's path on the host.
    """
    return place.endswith(f"/{volume.name}") or _ENGINE_PLACE.search(place) is not None


def _find_place(run_dir: Path) -> str:
    """Return where this process runs. A container gets `run_dir` as a mount from the host."""
    return "container" if os.path.ismount(run_dir) else "host"


def _list_users(volume_root: Path) -> list[str]:
    """Return the short ids of the running containers that mount a volume in `volume_root`."""
    mounts = ((device, Path(place)) for device, place in _read_mounts(Path("/proc/self")))
    volumes = {device: path for device, path in mounts if path.parent == volume_root.resolve()}
    users = set()
    for process in Path("/proc").glob("[0-9]*") if volumes else ():
        with suppress(OSError):  # the process has ended
            if (named := CONTAINER_ID.search((process / "cgroup").read_bytes())) and any(
                device in volumes and not is_inherited(place, volumes[device])
                for device, place in _read_mounts(process)
            ):
                users.add(named[0].decode()[:_SHORT_ID])
    return sorted(users)


def _read_mounts(process: Path) -> Iterator[tuple[str, str]]:
    """Yield the device and the mount point of each mount that a process sees."""
    for line in (process / "mountinfo").read_bytes().splitlines():
        if len(fields := os.fsdecode(line).split(" ", 5)) > 5:  # noqa: PLR2004  # proc_pid_mountinfo(5)
            yield fields[2], fields[4]
