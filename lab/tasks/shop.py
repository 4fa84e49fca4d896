"""Sets up and checks the example web shop, which the exercises without a cluster use.

The shop makes payments by calling the simulated third party with an API key. The learner edits
`shop/start.sh` and `shop/shop.py`, and restarts the shop. To check the learner's work, this module
places orders as a customer, and tests whether the third party still accepts stolen API keys.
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
"""A simulated log service, which keeps a copy of all the shop's output."""

_PROGRAM = (sys.executable, "-P", "-m", "strongroom.lab.tasks.supervisor")


def command(layout: Layout) -> list[str]:
    """Return the program and arguments to run when the learner types `shop`."""
    return [*_PROGRAM, _control(layout), str(_port(layout))]


def create(lab: Lab, settings: str) -> Path:
    """Create the shop's source directory, and return its path. Also start the third party.

    `settings` is shell code, which the shop's `start.sh` runs before it starts the shop.
    """
    start_third_party(lab)
    directory = lab.layout.task / "shop"
    directory.mkdir()
    shutil.copy(lab.app("shop.py"), directory)
    write_start_script(directory, settings)
    return directory


def write_start_script(directory: Path, settings: str) -> None:
    """Write `start.sh`, which runs the shell commands in `settings` and then the example shop."""
    (directory / "start.sh").write_text(f"{settings}\nexec {PYTHON} shop.py\n")


def write_key(file: Path, key: str) -> None:
    """Write a key to a file with mode 0600."""
    file.touch(0o600)
    file.write_text(key)


def start(lab: Lab) -> None:
    """Start the example shop, and wait until a test order succeeds."""
    layout = lab.layout
    places = (layout.task / "shop", _control(layout), _port(layout), layout.third_party_port)
    inbox = str(LOG_SERVICE.inbox(layout))
    lab.processes.start("shop", [*_PROGRAM, "run", *map(str, places), inbox])

    def is_open() -> bool:
        return Path(_control(layout)).exists() and order(lab) == 200

    lab.wait_until("the shop takes orders", is_open, "shop")


def order(lab: Lab, item: str = "tea") -> int:
    """Order `item` from the example shop; return the HTTP status, or 0 if no response came."""
    status = supervisor.order(_port(lab.layout), item)
    if status:
        supervisor.request(_control(lab.layout), "flush")
    return status


def list_keys_in_use(lab: Lab) -> set[str]:
    """Place a test order, and return the SHA-256 of each valid API key that the shop used."""
    before = provider.list_credentials(lab.layout)
    order(lab)
    return {key.sha256 for key in provider.list_used(lab, before)}


def list_processes(lab: Lab) -> list[int]:
    """Return the pids of all processes that run under the example shop's supervisor."""
    return supervisor.list_descendants(supervisor.request(_control(lab.layout), "flush"))


def find_order_faults(lab: Lab, facts: Facts, *readers: Recipient) -> Iterator[str]:
    """Place a test order, and yield an error message unless the shop pays with a safe API key.

    The keys in `facts["stolen"]` are unsafe. `readers` are simulated outsiders, such as a log
    service. Any key that they have received is unsafe too.
    """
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
    """Yield a message if the third party still accepts a stolen API key."""
    if working := sum(provider.accepts(lab, key) for key in facts["stolen"]):
        keys = "a stolen key" if working == 1 else f"{working} stolen keys"
        yield f"the third party still accepts {keys}"


def _control(layout: Layout) -> str:
    return str(layout.private / "shop.sock")


def _port(layout: Layout) -> int:
    return layout.story_port(0)
