"""Prepares a repair for the machine on which it must be typed.

A manager says which command repairs a problem on which machines, but cannot know how the reader
reaches them. On an installed cluster, the reader logs in there and uses sudo. The lab has all its
machines on one, without systemd, so it names a program that runs a command "on" one of them. The
small cluster's machines are containers, which its script reaches.
Source: docs/design/advice.md#the-machine.
"""

import os
import shlex
from collections.abc import Iterable
from typing import Final

from strongroom.cluster.protocol.api.status import Fix
from strongroom.cluster.protocol.dev_paths import get_dev_directory

RUNNER_VARIABLE: Final = "STRONGROOM_ON_MACHINE"
"""The start of a command line that takes a machine's name, and then a command to run there."""
SMALL_CLUSTER_VARIABLE: Final = "STRONGROOM_SMALL_CLUSTER_AGENTS"
"""Set by the small cluster, to the number of its agents in containers: 0 or 1."""


def place_fixes(fixes: Iterable[Fix]) -> list[Fix]:
    """Return what to show for `fixes`: each line to type, with a caption that names the machine."""
    return [shown for fix in fixes for shown in _place(fix)]


def _place(fix: Fix) -> list[Fix]:
    if (machines := fix.get("on")) is None:
        return [fix]
    kind, names, command = machines["kind"], machines["names"], fix["command"]
    when = fix["when"][:1].lower() + fix["when"][1:]
    if get_dev_directory():  # it has no units, and its sockets are the user's own
        needs_unit = shlex.split(command)[0] in {"systemctl", "journalctl"}
        return [] if needs_unit else [{"when": fix["when"], "command": command}]
    if service := _find_container(kind, names):
        return [{"when": fix["when"], "command": _for_container(service, command)}]
    if (runner := os.environ.get(RUNNER_VARIABLE)) and names:
        return [
            {
                "when": f"On {kind} {name}, {when}",
                "command": f"{runner} {shlex.quote(name)} {command}",
            }
            for name in names
        ]
    place = f"{kind}{'s' if names[1:] else ''} {', '.join(names)}" if names else f"each {kind}"
    line = f"sudo {command}" if machines["as_root"] else command
    return [{"when": f"On {place}, {when}", "command": line}]


def _find_container(kind: str, names: list[str]) -> str:
    """Return the small cluster's compose service that is the machine in `names`, or ""."""
    match kind, names, os.environ.get(SMALL_CLUSTER_VARIABLE):
        case "manager", ["m1"], "0" | "1":
            return "m1"
        case "node", ["node1"], "1":
            return "agent"
        case _:
            return ""


def _for_container(service: str, command: str) -> str:
    match shlex.split(command):
        case ["strongroom", *_]:  # the small cluster's command reaches the admin socket
            return command
        case ["systemctl", "start", _]:
            return "small-cluster start --key FILE"
        case ["systemctl", "restart", _]:
            return f"small-cluster compose restart {service}"
        case ["journalctl", *_]:
            return f"small-cluster compose logs {service}"
        case _:
            return f"small-cluster compose exec {service} {command}"
