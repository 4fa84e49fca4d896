"""Suggests fixes for systemd unit files that the user wrote or edited. It changes no file."""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from strongroom.cluster.features.setup import units
from strongroom.cluster.protocol.errors import Conflict

_RELOAD = "then run `sudo systemctl daemon-reload`"


def list_advice(edited: Mapping[Path, bytes], directory: Path = units.DIRECTORY) -> Iterator[str]:
    """Yield warnings about missing or harmful settings in the user's unit files.

    `edited` maps each file that the user has edited to the content that this release ships.
    """
    for path, content in edited.items():
        yield f"{path} differs from this release's, and stays as it is"
        own = _load_with_drop_ins(path)
        for section, line in _parse(content.decode()):
            if section and (section, line) not in own:
                yield f"  under {section}, it lacks: {line}"
    manager = directory / units.MANAGER
    preserves = ("[Service]", "RuntimeDirectoryPreserve=yes")
    if manager in edited and preserves not in _load_with_drop_ins(manager):
        yield (
            "at each restart of the manager, programs here lose their socket until you restart "
            f"them; add {preserves[1]}, {_RELOAD}"
        )
    for path in _list_files(manager):
        yield from _check_writable_paths(path)
    for path in sorted(directory.glob("*.service")):
        lines = "\n".join(line for _section, line in _load_with_drop_ins(path))
        if (
            re.search(r"(?m)^ExecStart=.*strongroom-agent\s+exec\b", lines)
            and re.search(r"(?m)^Restart=(?!no)", lines)
            and not re.search(r"(?m)^(RestartSec|StartLimitInterval(Sec)?)=", lines)
        ):
            yield (
                f"{path} gives up after five quick failures, as during an update of Python; add "
                f"RestartSec=3 under [Service], {_RELOAD}"
            )


def require_setuid(manager: Path) -> None:
    """Raise Conflict if the manager's unit at `manager` denies the system call `setuid`.

    uvloop makes that call to start etcd or a hook, and units up to release 0.4.0 denied it.
    """
    lines = "\n".join(line for _section, line in _load_with_drop_ins(manager))
    _, denial, later = lines.rpartition("SystemCallFilter=~@privileged")
    if denial and not re.search(r"(?m)^SystemCallFilter=(?!~)(.*\bsetuid\b|$)", later):
        raise Conflict(
            f"under {manager}, the manager could start neither etcd nor a hook; add "
            f"`SystemCallFilter=setuid setuid32` below its other filters, {_RELOAD} and setup again"
        )


def _check_writable_paths(path: Path) -> Iterator[str]:
    for _section, line in _load(path):
        name, _, value = line.partition("=")
        optional = re.sub(r"""(^|\s)(["']?)/""", r"\1\2-/", value)
        if name == "ReadWritePaths" and optional != value:
            yield (
                f"the manager does not start while a directory of {line} is absent; in {path}, "
                f"write {name}={optional}, {_RELOAD}"
            )


def _list_files(unit: Path) -> list[Path]:
    return [unit, *sorted(unit.with_name(f"{unit.name}.d").glob("*.conf"))]


def _load_with_drop_ins(unit: Path) -> list[tuple[str, str]]:
    return [setting for path in _list_files(unit) for setting in _load(path)]


def _load(path: Path) -> list[tuple[str, str]]:
    with suppress(OSError):  # as a link to a unit that was uninstalled
        return list(_parse(path.read_text(errors="replace")))
    return []


def _parse(text: str) -> Iterator[tuple[str, str]]:
    """Yield `("[Section]", "NAME=VALUE")` for each setting in a systemd unit file.

    Source: systemd.syntax(7).
    """
    section = ""
    for line in map(str.strip, text.replace("\\\n", " ").splitlines()):
        if re.fullmatch(r"\[\w+\]", line):
            section = line
        elif "=" in line and not line.startswith(("#", ";")):
            yield section, "=".join(part.strip() for part in line.split("=", 1))
