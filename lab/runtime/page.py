"""Runs `strongroom ui` to show a live picture of the lab's cluster, such as on a projector.

The server stops with the lab. A browser is opened only in an interactive desktop session, and is
not closed afterwards.
"""

import os
import pwd
import shutil
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress

from strongroom.lab.runtime.stage import Lab
from strongroom.lab.terminal.shell import LabError

NAME = "ui"
COMMAND = ("strongroom", "ui", "--quiet", "--picture")


def show(lab: Lab) -> None:
    """Start the live picture, once there is a cluster."""
    if NAME in lab.processes or not (lab.layout.config / "strongroom").is_dir():
        return
    announce(lab, start(lab, COMMAND), "The live picture of this cluster")


def start(lab: Lab, command: Sequence[str]) -> str:
    """Start a page and return the address that it prints; if it fails, say why."""
    page = lab.processes.start(NAME, command)

    def read_last_line() -> str:
        return "".join(page.last_lines(1))

    try:
        lab.wait_until(
            "the page has an address", lambda: read_last_line().startswith("http://"), NAME
        )
    except LabError as error:
        reason = read_last_line().removeprefix("strongroom: error: ") or error
        lab.narrator.say(f"There is no live picture: {reason}; see {page.log}.")
        return ""
    return read_last_line()


def announce(lab: Lab, address: str, what: str) -> None:
    """Print the page's address, if there is one, and open it in a browser if possible."""
    if not address:
        return
    lab.narrator.say(f"{what}, for one browser on this machine:")
    lab.narrator.output(address)
    if sits_at_a_desktop():
        with suppress(OSError):  # the address was printed
            open_browser(address)


def open_browser(address: str) -> "subprocess.Popen[bytes]":
    """Open an address in a browser; under sudo, run the browser as the calling user."""
    command, environment = ["xdg-open", address], dict(os.environ)
    caller = _find_sudo_caller()
    if caller is not None:
        identity = [f"--reuid={caller.pw_uid}", f"--regid={caller.pw_gid}", "--init-groups"]
        command = ["setpriv", *identity, *command]
        environment |= {"HOME": caller.pw_dir, "USER": caller.pw_name, "LOGNAME": caller.pw_name}
        environment.setdefault("XDG_RUNTIME_DIR", f"/run/user/{caller.pw_uid}")
    return subprocess.Popen(
        command,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )


def _find_sudo_caller() -> pwd.struct_passwd | None:
    """Return the ordinary account that started the lab with sudo."""
    with suppress(KeyError, ValueError):
        if os.geteuid() == 0 and (uid := int(os.environ["SUDO_UID"])):
            return pwd.getpwuid(uid)
    return None


def sits_at_a_desktop() -> bool:
    """Return whether the lab runs in an interactive desktop session, and may open a browser.

    False after a login as root, because the browser would run as root too.
    """
    here = os.environ
    return (
        sys.stdin.isatty()
        and sys.stdout.isatty()
        and (os.geteuid() != 0 or _find_sudo_caller() is not None)
        and bool(here.get("DISPLAY") or here.get("WAYLAND_DISPLAY"))
        and not any(here.get(name) for name in ("CI", "SSH_CONNECTION"))
        and shutil.which("xdg-open") is not None
    )
