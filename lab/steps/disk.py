"""The step that searches the managers' and nodes' disks, and finds no secret value."""

import base64
import secrets
from collections.abc import Sequence
from pathlib import Path

from strongroom.lab.machine.capabilities import Means
from strongroom.lab.machine.layout import LAB_PYTHON, MANAGERS
from strongroom.lab.runtime.stage import RED, SERVICES, Idea, Lab, Question, Step
from strongroom.lab.steps import keys

_ONLY_PLANTED = "the search finds the planted value and no secret"


def _run(lab: Lab) -> None:
    with lab.narrator.highlight():
        probe = [LAB_PYTHON, "-m", "strongroom.lab.probes.store_record"]
        lab.shell.run(*probe, str(lab.find_engine()))
    _grep_disks(lab)
    search_disks(lab, [lab.value_file(service.secret) for service in SERVICES], lab.layout.state)


def _grep_disks(lab: Lab) -> None:
    """Use `grep -l` to show that an example password is not in the lab's data directories.

    With `-l`, grep prints only file names, so the password cannot appear on the screen.
    """
    state, password = str(lab.layout.state), lab.value_file(RED.secret)
    _plant_value(lab, lab.layout.state, "decoy")  # it stays, so that learners can search again
    with lab.narrator.highlight():
        real = lab.shell.attempt("grep", "-rlFf", str(password), state)
        lab.narrator.say("That searched for red's password. Now the planted value (the control):")
        control = lab.shell.attempt("grep", "-rlFf", str(lab.value_file("decoy")), state)
    lab.narrator.observe("grep finds red's password in no file", seen=not real.stdout)
    lab.narrator.observe("control: grep finds the planted value", seen=bool(control.stdout))


def _plant_value(lab: Lab, directory: Path, name: str) -> Path:
    """Write a random value to disk under `directory`, to test that a search finds it.

    Returns the new file, which has the value as text, hex and base64. The search must know what to
    look for, so the value is also saved in `lab.value_file(name)`.
    """
    value = secrets.token_urlsafe(24).encode()
    lab.value_file(name).touch(0o600)
    lab.value_file(name).write_bytes(value)
    copy = directory / "scratch" / f"{name}.txt"
    copy.parent.mkdir(mode=0o700, exist_ok=True)
    copy.write_bytes(b"\n".join((value, value.hex().encode(), base64.b64encode(b"a" + value))))
    return copy


def search_disks(
    lab: Lab, needles: Sequence[Path], directory: Path, *, control: bool = True
) -> None:
    """Check that no file under `directory` contains a secret value.

    Each file in `needles` holds one value to search for. To prove that the search works, a test
    value is also written under `directory`. That value must be found.

    If `control` is true, the search runs again after the test value is deleted. It must then report
    that its result proves nothing.
    """
    copy, planted = _plant_value(lab, directory, "planted"), lab.value_file("planted")
    words = [LAB_PYTHON, "-m", "strongroom.lab.probes.disk_search", "--planted", str(planted)]
    for needle in needles:
        words += ["--value", str(needle)]
    done = lab.shell.attempt(*words, str(directory))
    copy.unlink()
    lab.narrator.look_at(
        "`planted` is found in all three encodings, and the real secrets are not found."
    )
    lab.narrator.observe(_ONLY_PLANTED, seen=done.code == 0)
    if lab.capabilities.allows_swap or lab.capabilities.means is Means.SHARED:
        with lab.narrator.highlight():
            lab.narrator.say("Swap was not searched. On this machine it may hold secrets.")
    if not control:
        return
    blind = lab.shell.look(*words, str(directory))
    proves_nothing = blind.code == 1 and "proves nothing" in blind.stdout
    check = "control: without the planted value, the search reports that it proves nothing"
    lab.narrator.observe(check, seen=proves_nothing)


STEP = Step(
    "Steal the disks",
    """A thief searches the disks of all managers and nodes for secrets, as text, hex and base64. To
    prove that the search works, the lab plants a value there.""",
    _run,
    MANAGERS,
    question=Question(
        "What do the stolen disks show?",
        choices=("the secrets as text", "the secrets in base64", "no secret"),
        answer="no secret",
        evidence=(_ONLY_PLANTED,),
        explanation="""Managers encrypt everything before they store it, and nodes keep secrets in
        memory. But a node's disk does hold that node's key, so evict a stolen node.""",
        ideas=(Idea.ENCRYPTION,),
        can_be_shown=lambda _lab: True,
    ),
    sequel=keys.CHAIN,
)
