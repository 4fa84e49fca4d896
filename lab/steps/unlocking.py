"""A manager that starts again is locked until its operator unlocks it."""

from collections.abc import Sequence
from pathlib import Path

from strongroom.lab.layout import MANAGERS
from strongroom.lab.shell import LabError
from strongroom.lab.stage import Lab, Question, Step


def _run(lab: Lab) -> None:
    is_alone = len(lab.managers) == 1
    if is_alone:
        lab.narrator.command(["kill", "-9", str(lab.processes[lab.managers[0]].popen.pid)])
        lab.processes.kill(lab.managers[0])
    (name,) = missing(lab)
    start_locked(lab, [name])
    if not is_alone:
        ready = lab.managers_in_state("ready")
        claim = "other managers that are ready"
        lab.narrator.observe(claim, seen=len(ready), expected=len(lab.managers) - 1)
    lab.shell.run(*unlock_words(lab, name), "--unlock-key-file", str(lab.layout.unlock_key))
    with lab.narrator.highlight():
        lab.narrator.say(f"The lab gave {name} the unlock key, with `strongroom unlock`.")
    show_all_ready(lab)


def missing(lab: Lab) -> list[str]:
    """Return the managers that do not run; raise LabError if all do."""
    found = [name for name in lab.managers if name not in lab.processes]
    if not found:
        raise LabError("a manager should be down, but all are running")
    return found


def start_locked(lab: Lab, names: Sequence[str]) -> None:
    """Start managers again, and show that they are locked."""
    lab.start_managers(*names)
    for name in names:
        done = lab.shell.run("strongroom", "status", "--admin-socket", str(_socket(lab, name)))
        locked = "the manager is locked" in done.stdout
        lab.narrator.observe(f"{name} restarted and is locked", seen=locked)


def _socket(lab: Lab, name: str) -> Path:
    return lab.layout.admin_socket(name)


def unlock_words(lab: Lab, name: str) -> list[str]:
    """Return the command that unlocks a manager; the key comes from where the caller says."""
    return ["strongroom", "unlock", "--admin-socket", str(_socket(lab, name))]


def show_all_ready(lab: Lab) -> None:
    """Wait until every manager is ready, and show it; raise LabError if one is not in time.

    The first reading may rest on the liveness lease of a manager's former process, which can end
    before the new process has taken it over. So both readings wait.
    """
    everyone = list(lab.managers)
    ready: list[str] = []

    def all_ready() -> bool:
        ready[:] = sorted(lab.managers_in_state("ready"))
        return ready == everyone

    lab.wait_until("all managers are ready", all_ready, *everyone)
    lab.shell.run("strongroom", "status")
    lab.wait_until("all managers are still ready", all_ready, *everyone)
    lab.narrator.observe("managers that are ready", seen=ready, expected=everyone)


STEP = Step(
    "Restart a manager",
    "A manager that was killed starts again, with everything that is on its disk.",
    _run,
    MANAGERS,
    question=Question(
        "When can it serve secrets again?",
        choices=("at once", "when you give it a key", "never"),
        answer="when you give it a key",
        evidence=("managers that are ready",),
        explanation="""The key to a manager's data is itself encrypted, with the unlock key that
        you got when you created the cluster. Keep that key away from the managers, and their disks
        are useless to a thief.""",
        can_be_shown=lambda _lab: True,
    ),
)
