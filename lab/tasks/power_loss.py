"""`power-loss`: the manager is back after a power cut, and locked."""

import shutil
from collections.abc import Iterator

from strongroom.lab.layout import LAB_PYTHON
from strongroom.lab.stage import Lab
from strongroom.lab.tasks.task import Difficulty, Facts, Task


def _set_up(lab: Lab) -> Facts:
    safe = lab.layout.task / "safe"
    safe.mkdir(mode=0o700)
    shutil.copy(lab.layout.unlock_key, safe / "envelope-2")
    lab.shell.run(
        LAB_PYTHON, "-m", "strongroom.lab.probes.other_unlock_key", str(safe / "envelope-1")
    )
    (name,) = lab.managers
    lab.processes.kill(name)
    lab.start_managers(name)
    return {}


def _missing(lab: Lab, _facts: Facts) -> Iterator[str]:
    (name,) = lab.managers
    socket = str(lab.layout.admin_socket(name))
    if not lab.shell.ask("strongroom", "status", "--admin-socket", socket)["ready"]:
        yield f"{name} does not serve"


TASK = Task(
    name="power-loss",
    title="Unlock after a power loss",
    difficulty=Difficulty.EASY,
    minutes=5,
    text="""The power was out. The manager m1 runs again, but every command fails. The owner's safe
    is the directory `safe`. Make the cluster work again. On this machine m1's admin socket is
    `$LAB/m1/admin.sock`; commands for local root take it with `--admin-socket`.""",
    hints=(
        "`strongroom status --admin-socket $LAB/m1/admin.sock` says why nothing works.",
        "`strongroom unlock --help`. A wrong key is refused and changes nothing.",
    ),
    solution="""\
strongroom status --admin-socket $LAB/m1/admin.sock
strongroom unlock --admin-socket $LAB/m1/admin.sock --key-file safe/envelope-2
""",
    lesson="""What lies on a manager's disk does not open itself, so its thief has nothing. The
    price is a person, or another machine, that brings the key after each start. Services kept their
    files meanwhile.""",
    set_up=_set_up,
    missing=_missing,
)
