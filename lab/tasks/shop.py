"""What the tasks without Strongroom share: a shop that pays its orders through the third party.

The learner edits `shop/start.sh` and `shop/shop.py`, and restarts the shop. A verdict orders as a
customer, and calls the third party as the thief.
"""

import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

from strongroom.lab.layout import PYTHON, Layout
from strongroom.lab.stage import Lab
from strongroom.lab.steps.placing import start_third_party
from strongroom.lab.tasks import provider, supervisor
from strongroom.lab.tasks.recipient import Recipient

COMMANDS = """`shop order` places an order, and `shop restart` runs `shop/start.sh` again. At the
third party, `third-party list` shows the keys, `third-party issue FILE` writes a new one to a file
that does not exist yet, `third-party try FILE` tests one, and `third-party revoke NUMBER` revokes
one."""
"""The last paragraph of each of these tasks' texts."""

LOG_SERVICE = Recipient("the log service")
"""Receives all that the shop prints."""

_PROGRAM = (sys.executable, "-P", "-m", "strongroom.lab.tasks.supervisor")


def command(layout: Layout) -> list[str]:
    """Return what the learner's word `shop` runs."""
    return [*_PROGRAM, _control(layout), str(_port(layout))]


def create(lab: Lab, settings: str) -> Path:
    """Start the third party, and write the shop with these lines in its start script."""
    start_third_party(lab)
    directory = lab.layout.task / "shop"
    directory.mkdir()
    shutil.copy(lab.app("shop.py"), directory)
    write_start_script(directory, settings)
    return directory


def write_start_script(directory: Path, settings: str) -> None:
    """Write `start.sh`."""
    (directory / "start.sh").write_text(f"{settings}\nexec {PYTHON} shop.py\n")


def write_key(file: Path, key: str) -> None:
    """Write a key to a file for its owner alone."""
    file.touch(0o600)
    file.write_text(key)


def start(lab: Lab) -> None:
    """Start the shop, and wait until it has taken an order."""
    layout = lab.layout
    places = (layout.task / "shop", _control(layout), _port(layout), layout.third_party_port)
    inbox = str(LOG_SERVICE.inbox(layout))
    lab.processes.start("shop", [*_PROGRAM, "run", *map(str, places), inbox])

    def is_open() -> bool:
        return Path(_control(layout)).exists() and order(lab) == 200

    lab.wait_until("the shop takes orders", is_open, "shop")


def order(lab: Lab, item: str = "tea") -> int:
    """Place an order; return the HTTP status, or 0 without a response."""
    status = supervisor.order(_port(lab.layout), item)
    if status:
        supervisor.request(_control(lab.layout), "flush")
    return status


def list_keys_in_use(lab: Lab) -> set[str]:
    """Place an order, and return the SHA-256 of each key that was accepted meanwhile."""
    before = provider.list_credentials(lab.layout)
    order(lab)
    return {key.sha256 for key in provider.list_used(lab, before)}


def list_processes(lab: Lab) -> list[int]:
    """Return the shop's process and all that it started; none if `shop restart` did not."""
    return supervisor.list_descendants(supervisor.request(_control(lab.layout), "flush"))


def find_faults(lab: Lab, stolen: list[str]) -> Iterator[str]:
    """Yield what is wrong with the outcome that all of these tasks ask for."""
    before = provider.count_accepted(lab)
    status = order(lab)
    if not status:
        yield "the shop does not respond to an order"
    elif status != 200 or provider.count_accepted(lab) == before:
        yield (
            "an order is not paid: the third party accepts no call from the shop, "
            "which reads its key at `shop restart`"
        )
    working = sum(provider.accepts(lab, key) for key in stolen)
    if working:
        keys = "a stolen key" if working == 1 else f"{working} stolen keys"
        yield f"the third party still accepts {keys}"


def _control(layout: Layout) -> str:
    return str(layout.private / "shop.sock")


def _port(layout: Layout) -> int:
    return layout.story_port(0)
