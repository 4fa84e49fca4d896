"""The exercise `restore`: restore a cluster from a backup after its only manager's disk is lost."""

import shutil
from collections.abc import Iterator

from strongroom.lab.runtime.stage import Lab
from strongroom.lab.tasks import outcomes
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task

_KINDS = ("secret", "service", "node")


def _set_up(lab: Lab) -> Facts:
    (name,) = lab.managers
    facts = {"cluster": lab.status()["cluster_id"]}
    facts |= {kind: outcomes.list_names(lab, kind) for kind in _KINDS}
    lab.shell.run("strongroom", "backup", "create", str(lab.layout.task / "monday.backup"))
    shutil.copy(lab.layout.unlock_key, lab.layout.task / "unlock.key")
    damaged = bytearray((lab.layout.task / "monday.backup").read_bytes())
    damaged[len(damaged) // 2] ^= 1
    (lab.layout.task / "tuesday.backup").write_bytes(damaged)
    lab.shell.run("strongroom", "context", "rm", "lab")
    lab.processes.kill(name)
    shutil.rmtree(lab.layout.manager_data(name))
    lab.start_managers(name)
    return facts


def _judge_store(lab: Lab, facts: Facts) -> Iterator[str]:
    (name,) = lab.managers
    if not outcomes.is_serving(lab, name):
        yield f"{name} is not serving requests"
        return
    if lab.status()["cluster_id"] != facts["cluster"]:
        yield "this is not the cluster that was lost; type `exit`, and start the exercise again"
        return
    for kind in _KINDS:
        for name in sorted(set(facts[kind]) - set(outcomes.list_names(lab, kind))):
            yield f"the {kind} {name} is missing"


def _judge_nodes(lab: Lab, facts: Facts) -> Iterator[str]:
    yield from outcomes.await_nodes(lab, facts["node"])


TASK = Task(
    name="restore",
    title="Restore a lost cluster",
    idea="recovery from a backup",
    difficulty=Difficulty.MEDIUM,
    minutes=15,
    text="""The disk of m1, the only manager, is lost, and so is the operator's laptop. A new m1 is
    running with an empty disk. You have two backups and the unlock key. Restore the cluster, with
    its secrets and its nodes. m1's admin socket is `$LAB/m1/admin.sock`, and the operator's context
    was called `lab`.""",
    steps=(
        Step(
            "restore the store",
            _judge_store,
            hints=(
                """`strongroom backup verify` checks whether a backup is intact. One of the two is
                damaged.""",
                "`strongroom backup restore --help`. This cluster's engine is in `$LAB_ENGINE`.",
            ),
            is_prerequisite=True,
        ),
        Step(
            "bring the nodes back",
            _judge_nodes,
            hints=(
                "The restore prints what is left to do: nodes get nothing until you admit them.",
            ),
        ),
    ),
    lesson="""Verify backups before you need them. A backup also contains nodes that were evicted
    after it was created, which is why an operator must admit each node again.""",
    set_up=_set_up,
)
