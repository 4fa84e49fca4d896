"""No file of the managers and nodes holds a value."""

import base64
import secrets
from collections.abc import Sequence
from pathlib import Path

from strongroom.lab.layout import LAB_PYTHON, MANAGERS
from strongroom.lab.stage import SERVICES, Lab, Step


def _run(lab: Lab) -> None:
    values = [lab.value_file(service.secret) for service in SERVICES]
    search_disks(lab, values, lab.layout.state)


def search_disks(
    lab: Lab, needles: Sequence[Path], directory: Path, *, control: bool = True
) -> None:
    """Search a directory of the lab's state for needles, and show that the search finds things.

    `control`: search once more for a planted value that is not there.
    """
    scratch = directory / "scratch"
    scratch.mkdir(mode=0o700, exist_ok=True)
    planted = lab.value_file("planted")
    value = secrets.token_urlsafe(24).encode()
    planted.touch(0o600)
    planted.write_bytes(value)
    encoded = base64.b64encode(b"a" + value)
    (scratch / "planted.txt").write_bytes(b"\n".join((value, value.hex().encode(), encoded)))
    words = [LAB_PYTHON, "-m", "strongroom.lab.probes.disk_search", "--planted", str(planted)]
    for needle in needles:
        words += ["--value", str(needle)]
    done = lab.shell.attempt(*words, str(directory))
    lab.narrator.look_at(
        "`planted` is found in all three encodings, and the real secrets are not found."
    )
    lab.narrator.observe("the search finds the planted value and no secret", seen=done.code == 0)
    (scratch / "planted.txt").unlink()
    if not control:
        return
    blind = lab.shell.look(*words, str(directory))
    proves_nothing = blind.code == 1 and "proves nothing" in blind.stdout
    claim = "control: without the planted value, the search reports that it proves nothing"
    lab.narrator.observe(claim, seen=proves_nothing)


STEP = Step(
    "The store on disk holds no value",
    """The lab searches everything that the managers and the nodes have on disk: databases, logs,
    keys and contexts. It looks for each value as plain text, in hexadecimal and in base64. To prove
    that the search works, it first plants a value that must be found.""",
    _run,
    MANAGERS,
)
