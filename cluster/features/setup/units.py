"""Installs, starts and removes the systemd units. A file that somebody has edited is never lost."""

import hashlib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.client.output import warn
from strongroom.cluster.features.setup import machine
from strongroom.cluster.features.setup.record import Record, write_public_file
from strongroom.cluster.host import durable
from strongroom.cluster.protocol.errors import Conflict

DIRECTORY: Final = Path("/etc/systemd/system")
MANAGER: Final = "strongroom-manager.service"
AGENT: Final = "strongroom-agent.service"
DOCKER_SOCKET: Final = "strongroom-agent-docker.socket"
DOCKER_DROP_IN: Final = DIRECTORY / f"{AGENT}.d/docker.conf"
UNLOCK_DROP_IN: Final = DIRECTORY / f"{MANAGER}.d/unlock.conf"
FILES: Final = {
    # Each file, and the unit that it defines or changes. In the order of removal.
    DIRECTORY / DOCKER_SOCKET: DOCKER_SOCKET,
    DIRECTORY / AGENT: AGENT,
    DIRECTORY / MANAGER: MANAGER,
    DOCKER_DROP_IN: AGENT,
    UNLOCK_DROP_IN: MANAGER,
}
_RELEASED: Final = frozenset({
    # SHA-256 of files that releases have shipped, and that people installed by hand.
    "799ba4791429ce110af881f23845f9b61e4a9fe68b915067c6a826bb8448ec29",  # manager, 0.1.0
    "b4c92b82f6bb719ca6c7a34a461b2b1330229f088f0be2b6785ab5e69e21de35",  # manager, to 0.4.0
    "b98c7e1cb06a1b01364d48c0bddc32ba3f887980a32fbcb0c1e39f15f2a60283",  # manager, to 0.7.0
    "7ab19b11641911d3bc0739dd8eb81d0fd08a3b6415cfd39c686c1427be366d52",  # agent, 0.1.0
    "1a2632b672dac93a0556e205126ff2b99b26c5108d517533455b4e583250d28a",  # agent, to 0.4.0
    "06b161844920d6716dad1fef80435bcc845f4f587e79f272d0f7be8aa98136bc",  # agent, to 0.7.0
    "f39666d5d7acb704824bfbad541f15fd9104cd12140d184362d375f165d7106d",  # socket, to 0.3.0
    "a85c16bac6211ce430643de606eb62f1c0a355181f5773bed8028ef42c55e982",  # socket, to 0.7.0
    "49109cb588071bc538c7308068b08dbe74926c8cb3863b32dbf5511c18ad1978",  # bin/strongroom
})  # fmt: skip


def read_property(unit: str, name: str) -> str:
    """Return a property of a systemd unit, as `systemctl show` prints it."""
    return machine.run("systemctl", "show", "--value", "--property", name, unit)


def is_running(unit: str) -> bool:
    """Return whether a systemd unit is running or, for a socket unit, listening.

    Waits for a unit that is being stopped, because it still has its sockets, and may start again.
    """
    machine.wait_until(
        lambda: read_property(unit, "ActiveState") != "deactivating",
        lambda: f"{unit} is stopping; see `sudo systemctl status {unit}`",
    )
    return read_property(unit, "SubState") in {"start", "running", "listening"}


def require_restart(record: Record, *units: str) -> None:
    """Mark the given systemd units as needing a restart. Stopped units are skipped.

    The function `start` performs the restart later. Mark a unit before changing its code or
    settings, so that the restart is not forgotten if setup is killed.
    """
    record.restarts |= {unit for unit in units if is_running(unit)}
    record.save()


def find_outdated(files: Mapping[Path, bytes], record: Record) -> dict[Path, bytes]:
    """Return the entries of `files` that are missing or outdated on this machine.

    `files` maps each path to its content in this release. A file that the user has edited is never
    returned.
    """
    outdated = {}
    for path, content in files.items():
        if durable.read(path) == content:
            record.digests.add(hashlib.sha256(content).hexdigest())  # perhaps installed by hand
        elif not is_edited(path, record):
            outdated[path] = content
    return outdated


def install(files: Mapping[Path, bytes], record: Record) -> None:
    """Write `files`, a mapping of path to content, and mark the affected units for restart.

    If the user had edited a file before uninstalling it, `remove_file` saved that version. The
    saved version is restored instead of the given content.
    """
    record.digests |= {hashlib.sha256(content).hexdigest() for content in files.values()}
    require_restart(record, *(FILES[path] for path in files if path in FILES))
    for path, content in files.items():
        if _aside(path).exists():
            _aside(path).rename(path)
        else:
            write_public_file(path, content, 0o755 if content.startswith(b"#!") else 0o644)


def start(unit: str, record: Record) -> None:
    """Start a systemd unit and enable it at boot. Restart it if it is in `record.restarts`."""
    machine.run("systemctl", "enable", unit)  # which also reloads the unit files
    with suppress(Conflict):  # a unit that is not loaded has no count of starts to reset
        machine.run("systemctl", "reset-failed", unit)
    try:
        machine.run("systemctl", "restart" if unit in record.restarts else "start", unit)
    except Conflict:
        raise Conflict(
            f"{unit} did not start; see `sudo journalctl -u {unit}`, then run setup again"
        ) from None
    record.restarts.discard(unit)
    record.save()


def remove_file(path: Path, record: Record) -> None:
    """Uninstall a systemd unit file or drop-in file.

    For a unit file, the unit is stopped and disabled first. A file that the user has edited is
    renamed instead of deleted.
    """
    if path.name == FILES[path]:
        machine.run("systemctl", "disable", "--now", path.name)
    if is_edited(path, record):
        path.rename(_aside(path))
        warn(f"{path} was edited; it is saved as {_aside(path).name}, which setup uses again")
    else:
        path.unlink(missing_ok=True)


def is_edited(path: Path, record: Record) -> bool:
    """Return whether the user has edited the file at `path`.

    An unedited file has a known digest: that of a released file, or of a file that setup wrote.
    """
    content, known = durable.read(path), record.digests | _RELEASED
    return content is not None and hashlib.sha256(content).hexdigest() not in known


def _aside(path: Path) -> Path:
    return path.with_name(f"{path.name}.edited")
