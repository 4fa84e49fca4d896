"""The exercise `power-loss`: unlock a manager that has restarted after a power cut."""

import shutil
from collections.abc import Iterator

from strongroom.lab.machine.layout import LAB_PYTHON
from strongroom.lab.runtime.stage import Idea, Lab
from strongroom.lab.tasks import outcomes
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task


def _set_up(lab: Lab) -> Facts:
    safe = lab.layout.task / "safe"
    safe.mkdir(mode=0o700)
    shutil.copy(lab.layout.unlock_key, safe / "envelope-2")
    lab.shell.run(
        LAB_PYTHON, "-m", "strongroom.lab.probes.other_unlock_key", str(safe / "envelope-1")
    )
    nodes = outcomes.list_names(lab, "node")
    (name,) = lab.managers
    lab.processes.kill(name)
    lab.start_managers(name)
    return {"nodes": nodes}


def _find_faults(lab: Lab, facts: Facts) -> Iterator[str]:
    (name,) = lab.managers
    if not outcomes.is_serving(lab, name):
        yield f"{name} is not serving requests"
        return
    yield from outcomes.await_nodes(lab, facts["nodes"])


TASK = Task(
    name="power-loss",
    title="Unlock after a power loss",
    idea=Idea.ENCRYPTION,
    difficulty=Difficulty.EASY,
    minutes=5,
    text="""After a power cut, the manager m1 is running again, but every command fails. The
    directory `safe` stands for the operator's safe. Make the cluster work again. m1's admin socket
    is `$LAB/m1/admin.sock`; pass it with `--admin-socket` to commands that run on the manager
    itself.""",
    steps=(
        Step(
            "unlock the manager",
            _find_faults,
            hints=(
                "`strongroom status --admin-socket $LAB/m1/admin.sock` says why nothing works.",
                "`strongroom unlock --help`. A wrong key is refused and changes nothing.",
            ),
        ),
    ),
    lesson="""A manager's disk cannot be decrypted without the unlock key, so a stolen disk is
    useless, provided that the key was never written to it: a deleted file stays readable. In
    return, a person or another machine must supply the key after each start. The nodes kept
    running, so the services kept their files while the manager was locked.""",
    set_up=_set_up,
)
