"""The live picture beside the story: the lab's own `strongroom ui`, for a projector.

The page ends with the lab. A browser opens by itself only on a desktop where somebody sits; it is
the reader's own, and stays.
"""

import os
import shutil
import subprocess
import sys

from strongroom.lab.shell import LabError
from strongroom.lab.stage import Lab

NAME = "ui"
COMMAND = ("strongroom", "ui", "--quiet", "--picture")


def show(lab: Lab) -> None:
    """Start the page once there is a cluster, tell its address, and open a browser if possible."""
    if NAME in lab.processes or not (lab.layout.config / "strongroom").is_dir():
        return
    page = lab.processes.start(NAME, COMMAND)

    def read_last_line() -> str:
        return "".join(page.last_lines(1))

    try:
        lab.wait_until(
            "the page has an address", lambda: read_last_line().startswith("http://"), NAME
        )
    except LabError as error:
        reason = read_last_line().removeprefix("strongroom: error: ") or error
        lab.narrator.say(f"There is no live picture: {reason}; see {page.log}.")
        return
    address = read_last_line()
    lab.narrator.say("The live picture of this cluster, for one browser on this machine:")
    lab.narrator.output(address)
    if sits_at_a_desktop():
        subprocess.Popen(
            ["xdg-open", address],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )


def sits_at_a_desktop() -> bool:
    """Return whether somebody can see a browser that this process opens.

    Not for root, whose browser would have all rights of the machine.
    """
    here = os.environ
    return (
        sys.stdin.isatty()
        and sys.stdout.isatty()
        and os.geteuid() != 0
        and bool(here.get("DISPLAY") or here.get("WAYLAND_DISPLAY"))
        and not any(here.get(name) for name in ("CI", "SSH_CONNECTION"))
        and shutil.which("xdg-open") is not None
    )
