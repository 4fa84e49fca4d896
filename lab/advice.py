"""Says which command shows a step that this run had to mark as NOT SHOWN.

The command depends on what is missing, and on where the lab runs. For example, `sudo` helps on a
laptop, but not in a container.
"""

import os
import shlex
import shutil
import site
from collections.abc import Collection
from pathlib import Path

from strongroom.cluster.client.lab_container import format_docker_exec
from strongroom.lab.machine import capabilities, installation
from strongroom.lab.runtime.storage import NEEDS_THREE_MANAGERS, Storage

NEEDS_CAPTURE = "this account may not capture network traffic"
NEEDS_DOWNLOAD = "it could not be installed"
_NEED_ROOT = {capabilities.NEEDS_MOUNTS, capabilities.NEEDS_TMPFS, NEEDS_CAPTURE}
_APT = Path("/usr/bin/apt")
_SYSTEMD = Path("/run/systemd/system")  # exists only while systemd runs the machine


def advise(reasons: Collection[str], storage: Storage, arguments: str) -> str:
    """Return a phrase such as "run `sudo make lab`", which removes all the `reasons` for NOT SHOWN.

    `arguments` selects the scenario or exercise, and is empty for the tour.
    """
    others = set(reasons) - {NEEDS_THREE_MANAGERS}
    is_in_image = bool(format_docker_exec())
    with_make = installation.format_make_command(arguments)

    if any(reason.startswith(NEEDS_DOWNLOAD) for reason in others):
        if is_in_image:
            return f"run `{with_make}` in a clone, on Linux with a network"
        return f"make sure that pip can download packages, and run `{format_rerun(arguments)}`"
    if others and (is_in_image or not others <= _NEED_ROOT or not _can_sudo_help()):
        if NEEDS_CAPTURE in others:  # the lab's container lacks that capability too
            return f"run `sudo {with_make}` in a clone, on Linux outside a container"
        return _advise_docker(arguments)
    if NEEDS_THREE_MANAGERS in reasons and storage.etcd_state != "present":
        return _advise_getting_etcd(storage, arguments, as_root=bool(others))
    return f"run `{format_rerun(arguments, as_root=bool(others))}`"


def _advise_docker(arguments: str) -> str:
    command = f"docker compose run --build --rm lab strongroom lab {arguments}".rstrip()
    return f"run `{command}` in a clone{' on the host' if format_docker_exec() else ''}"


def _advise_getting_etcd(storage: Storage, arguments: str, *, as_root: bool) -> str:
    if storage.etcd_state == "unusable":  # installing the system's package again would not help
        return _advise_docker(arguments)
    if installation.find_checkout() and not installation.is_started_by_make():
        with_make = installation.format_make_command(installation.add_place_flags(arguments))
        return f"run `{'sudo ' if as_root else ''}{with_make}`, which fetches etcd"
    steps = advise_installing("etcd", "etcd-server")
    if _APT.exists() and _SYSTEMD.exists():  # the package starts an etcd that every user can access
        steps += f" and `{'sudo ' if os.geteuid() else ''}systemctl disable --now etcd`"
    return f"{steps}, and then run `{format_rerun(arguments, as_root=as_root)}`"


def advise_installing(package: str, on_debian: str) -> str:
    """Return a phrase that says how to install `package`, which Debian calls `on_debian`."""
    if not _APT.exists():
        return f"install your system's package {package}"
    apt = "sudo apt" if os.geteuid() else "apt"
    return f"run `{apt} update && {apt} install {on_debian}`"  # a new machine has no package lists


def _can_sudo_help() -> bool:
    # Root that may not mount is in a container. Root's Python ignores `pip install --user`.
    is_private = Path(__file__).is_relative_to(site.getusersitepackages())
    return os.geteuid() != 0 and not is_private


def format_rerun(arguments: str, *, as_root: bool = False) -> str:
    command = installation.format_command(arguments, as_root=as_root)
    if command.startswith("strongroom ") and not shutil.which("strongroom"):  # an inactive venv
        return f"{shlex.quote(str(installation.find_programs()))}/{command}"
    return command
