"""What the tasks without Strongroom share: a shop that pays its orders through the third party.

The learner edits `shop/start.sh` and `shop/shop.py`, and restarts the shop. A verdict orders as a
customer, and calls the third party as the thief.
"""

import hashlib
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

from strongroom.lab.machine.layout import PYTHON, Layout
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.steps.placing import start_third_party
from strongroom.lab.tasks import provider, supervisor
from strongroom.lab.tasks.recipient import Recipient
from strongroom.lab.tasks.task import Facts

COMMANDS = {
    "shop order [ITEM]": "places an order",
    "shop restart": "runs shop/start.sh again",
    **provider.COMMANDS,
    "third-party try FILE": "tests the key in a file",
}
REVOKE_HINT = """Revoke each key that has leaked; `third-party list` shows their numbers. While no
thief is using a key, you can move the shop first, and so avoid an outage."""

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


def find_order_faults(lab: Lab, facts: Facts, *readers: Recipient) -> Iterator[str]:
    """Yield a line unless an order is paid with a key that was not stolen, and no reader has."""
    before = provider.list_credentials(lab.layout)
    status = order(lab)
    used = {key.sha256 for key in provider.list_used(lab, before)}
    copies = b"\n".join(reader.read(lab.layout) for reader in readers)
    leaked = [*facts["stolen"], *provider.find_valid_credentials(lab, copies)]
    if not status:
        yield "the shop does not respond to an order"
    elif status != 200 or not used:
        yield (
            "an order is not paid: the third party accepts no call from the shop, "
            "which reads its key at `shop restart`"
        )
    elif used <= {hashlib.sha256(key.encode()).hexdigest() for key in leaked}:
        yield "the shop pays with a key that has leaked"


def find_stolen_keys(lab: Lab, facts: Facts) -> Iterator[str]:
    """Call the third party as the thief, and yield a line if that works."""
    if working := sum(provider.accepts(lab, key) for key in facts["stolen"]):
        keys = "a stolen key" if working == 1 else f"{working} stolen keys"
        yield f"the third party still accepts {keys}"


def _control(layout: Layout) -> str:
    return str(layout.private / "shop.sock")


def _port(layout: Layout) -> int:
    return layout.story_port(0)
