"""The exercise `locked-quorum`: recover a cluster of three managers after a power cut.

Two managers have restarted and are locked. The third manager has lost its disk.
"""

import shutil
from collections.abc import Iterator

from strongroom.lab.machine.layout import MANAGERS
from strongroom.lab.runtime.stage import Idea, Lab
from strongroom.lab.tasks import outcomes
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task


def _set_up(lab: Lab) -> Facts:
    shutil.copy(lab.layout.unlock_key, lab.layout.task / "unlock.key")
    nodes = outcomes.list_names(lab, "node")
    for name in lab.managers:
        lab.processes.kill(name)
    *left, lost = lab.managers
    shutil.rmtree(lab.layout.manager_data(lost))
    lab.start_managers(*left)
    return {"nodes": nodes}


def _judge_majority(lab: Lab, _facts: Facts) -> Iterator[str]:
    """Name the locked managers first: while one is locked, the other cannot serve either."""
    running = lab.managers[:-1]
    if locked := [name for name in running if outcomes.is_locked(lab, name)]:
        yield from (f"{name} is still locked" for name in locked)
        return
    for name in running:
        if not outcomes.is_serving(lab, name):
            yield f"{name} is not serving requests"
            return


def _judge_members(lab: Lab, facts: Facts) -> Iterator[str]:
    lost = lab.managers[-1]
    if lost in [manager["name"] for manager in lab.status()["managers"]]:
        yield f"{lost} is still a member of the cluster"
    yield from outcomes.await_nodes(lab, facts["nodes"])


TASK = Task(
    name="locked-quorum",
    title="A locked majority",
    idea=Idea.RAFT,
    difficulty=Difficulty.HARD,
    minutes=15,
    text="""Three managers lost power. m1 and m2 are running again, but m3's disk is dead. No
    command works. Bring the cluster back, and make it stop depending on m3. The unlock key is in
    `unlock.key`. The admin sockets are `$LAB/m1/admin.sock` and `$LAB/m2/admin.sock`.""",
    steps=(
        Step(
            "bring a majority back",
            _judge_majority,
            hints=(
                """How many of three managers are a majority? Each manager must be unlocked
                separately.""",
                "`strongroom unlock` waits for a majority; with `--detach` it does not.",
            ),
            is_prerequisite=True,
        ),
        Step(
            "stop depending on m3",
            _judge_members,
            hints=("`strongroom manager --help`: a lost manager can be removed.",),
        ),
    ),
    lesson="""One unlocked manager of three acknowledges no writes, because the other two might have
    agreed on something else. Two managers are a majority, but tolerate no failure, so add a third
    one soon.""",
    set_up=_set_up,
    managers=MANAGERS,
)
