"""Runs `strongroom ui` to serve a web page with a live diagram of the lab's cluster.

The page can be shown on a projector, for example. The web server stops when the lab stops. A
browser is opened only in an interactive desktop session, and is not closed afterwards.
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
    """Start the web page with the live diagram of the cluster, and print its URL.

    Do nothing if the page was already started, or if the cluster has not been created yet.
    """
    if NAME in lab.processes or not (lab.layout.config / "strongroom").is_dir():
        return
    announce(lab, start(lab, COMMAND), "The live picture of this cluster")


def start(lab: Lab, command: Sequence[str]) -> str:
    """Start a web server with `command`, and return the URL that the server prints.

    If the server fails to start, print the reason and return an empty string.
    """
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
    """Tell the user about a web page, and open it in a browser if possible.

    `address` is the page's URL, and `what` describes the page. An empty address means that the
    server did not start, so nothing is printed.
    """
    if not address:
        return
    lab.narrator.say(f"{what}, for one browser on this machine:")
    lab.narrator.output(address)
    if sits_at_a_desktop():
        with suppress(OSError):  # the address was printed
            open_browser(address)


def open_browser(address: str) -> subprocess.Popen[bytes]:
    """Open the URL in `address` in a browser.

    Under sudo, the browser runs as the original user, not as root.
    """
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
    """Return whether the user is at a local desktop, where the lab can open a browser.

    Returns False for a user who logged in as root, because a browser should not run as root. Using
    sudo is fine.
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
