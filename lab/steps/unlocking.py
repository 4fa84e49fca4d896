"""The tour step which shows that a restarted manager stays locked until an operator unlocks it."""

from collections.abc import Sequence
from pathlib import Path

from strongroom.lab.machine.layout import MANAGERS
from strongroom.lab.runtime.stage import Idea, Lab, Question, Step
from strongroom.lab.steps.failover import kill_manager
from strongroom.lab.steps.majority import rotate_red
from strongroom.lab.steps.red_to_red import check_calls_continue
from strongroom.lab.terminal.shell import LabError


def _run(lab: Lab) -> None:
    if all(name in lab.processes for name in lab.managers):
        kill_manager(lab, lab.managers[-1])
    names = missing(lab)
    start_locked(lab, names)
    with lab.narrator.highlight():
        lab.shell.run("strongroom", "status", "--admin-socket", str(_socket(lab, names[0])), "-q")
    for name in names:
        with lab.narrator.highlight(when=name == names[0]):
            lab.shell.run(*unlock_words(lab, name), "--unlock-key-file", str(lab.layout.unlock_key))
    with lab.narrator.highlight():
        lab.narrator.say(f"Unlocked: {' and '.join(names)}. The cluster accepts changes:")
    done = rotate_red(lab)
    is_second = done.code == 0 and "version 2" in done.stdout
    lab.narrator.observe("a rotation makes version 2: none was stored meanwhile", seen=is_second)
    show_all_ready(lab)
    check_calls_continue(lab)


def missing(lab: Lab) -> list[str]:
    """Return the managers that are not running; raise LabError if all managers are running."""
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
    """Return the `strongroom unlock` command for a manager, without `--unlock-key-file`."""
    return ["strongroom", "unlock", "--admin-socket", str(_socket(lab, name))]


def show_all_ready(lab: Lab) -> None:
    """Wait until every manager is ready, and print the status; raise LabError on a timeout.

    After printing, the function waits again, because the first "ready" can be stale. It can come
    from the lease of a killed process. That lease may expire before the restarted manager takes it
    over.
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
    "Restart the managers",
    "A killed manager starts again, with everything that is on its disk.",
    _run,
    MANAGERS,
    question=Question(
        "When can a restarted manager serve secrets?",
        choices=("at once", "when you give it a key", "never"),
        answer="when you give it a key",
        evidence=("managers that are ready",),
        explanation="""The chain of keys begins with your unlock key, which no manager stores. A
        stolen disk is useless if that key was never written to it.""",
        ideas=(Idea.ENCRYPTION,),
        can_be_shown=lambda _lab: True,
    ),
)
