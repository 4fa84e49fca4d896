"""No file of the managers and nodes holds a value."""

import base64
import re
import secrets
from collections.abc import Sequence
from pathlib import Path

from strongroom.lab.layout import LAB_PYTHON, MANAGERS
from strongroom.lab.probes.disk_search import FORMS
from strongroom.lab.stage import SERVICES, Lab, Question, Step

_ONLY_PLANTED = "the search finds the planted value and no secret"


def _run(lab: Lab) -> None:
    values = [lab.value_file(service.secret) for service in SERVICES]
    report = search_disks(lab, values, lab.layout.state)
    with lab.narrator.highlight():
        lab.narrator.output(_tabulate(report))


def _tabulate(report: str) -> str:
    """Return the search's report with one row for each value, and without the files' paths."""
    rows = {"SEARCHED FOR": [form.upper() for form in FORMS]}
    for name, places in re.findall(rf"^(\S+) +(?:{'|'.join(FORMS)}) +(.+)$", report, re.MULTILINE):
        rows.setdefault(name, []).append("not found" if places == "nowhere" else "found")
    return "\n".join(
        f"{name:<20}" + "".join(f"{cell:<11}" for cell in cells) for name, cells in rows.items()
    )


def search_disks(
    lab: Lab, needles: Sequence[Path], directory: Path, *, control: bool = True
) -> str:
    """Search a directory of the lab's state for needles, and show that the search finds things.

    `control`: search once more for a planted value that is not there. Returns the search's report.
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
    lab.narrator.observe(_ONLY_PLANTED, seen=done.code == 0)
    (scratch / "planted.txt").unlink()
    if not control:
        return done.stdout
    blind = lab.shell.look(*words, str(directory))
    proves_nothing = blind.code == 1 and "proves nothing" in blind.stdout
    claim = "control: without the planted value, the search reports that it proves nothing"
    lab.narrator.observe(claim, seen=proves_nothing)
    return done.stdout


STEP = Step(
    "Steal the disks",
    """A thief searches all that the managers and nodes have on disk, databases and logs included,
    for the three secrets. To prove that the search works, the lab first plants a value there.""",
    _run,
    MANAGERS,
    question=Question(
        "What do the stolen disks show?",
        choices=("the secrets as text", "the secrets in base64", "no secret"),
        answer="no secret",
        evidence=(_ONLY_PLANTED,),
        explanation="""Managers encrypt everything before they store it, and nodes keep secrets in
        memory. But a node's disk does hold that node's key, so evict a stolen node.""",
        can_be_shown=lambda _lab: True,
    ),
)
