"""The exercise `who-had-it`: list every secret that a compromised node has ever received."""

from collections.abc import Iterator

from strongroom.lab.runtime.stage import Idea, Lab
from strongroom.lab.steps.placing import make_value
from strongroom.lab.tasks import files
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task

_NODE = "node2"
_LEFT, _RIGHT = "node.labels.side==left", "node.labels.side==right"
_SECRETS = ("invoice-key", "mail-token", "map-token", "night-job-key")


def _set_up(lab: Lab) -> Facts:
    for name in _SECRETS:
        make_value(lab, name)
        lab.shell.run("strongroom", "secret", "create", name, str(lab.value_file(name)))
    invoice = ("--secret", "invoice-key", "--secret", "mail-token")
    lab.shell.run("strongroom", "service", "create", "invoice", *invoice, "--constraint", _RIGHT)
    lab.shell.run("strongroom", "service", "update", "invoice", "--secret-rm", "mail-token")
    maps = ("--secret", "map-token", "--constraint", _LEFT)
    lab.shell.run("strongroom", "service", "create", "maps", *maps)
    night = ("--secret", "night-job-key", "--constraint", _RIGHT)
    lab.shell.run("strongroom", "service", "create", "night-job", *night)
    lab.shell.run("strongroom", "service", "rm", "night-job")
    exposure = lab.shell.ask("strongroom", "node", "exposure", _NODE)
    return {"had": [receipt["secret"] for receipt in exposure["receipts"]]}


def _find_faults(lab: Lab, facts: Facts) -> Iterator[str]:
    had = set(facts["had"])
    found = set(files.read_answer(lab.layout.task / "found").split())
    if had - found:
        yield f"secrets that {_NODE} had but that are missing from `found`: {len(had - found)}"
    if found - had:
        yield f"names in `found` never sent to {_NODE} before the exercise: {len(found - had)}"


TASK = Task(
    name="who-had-it",
    title="Prove what a node had",
    idea=Idea.LEAST_PRIVILEGE,
    difficulty=Difficulty.EASY,
    minutes=10,
    text="""Somebody copied the memory of node2, and nobody knows when. Which secrets may be in the
    copy? Several services have run there over time. Write the names of all secrets that node2 ever
    had to the file `found`, one per line.""",
    steps=(
        Step(
            "list the node's secrets",
            _find_faults,
            hints=(
                "`strongroom service ls` shows only what runs there now. That is not enough.",
                """Each delivery is recorded in a receipt before the value leaves a manager. See
                `strongroom node --help`.""",
                "`strongroom node exposure node2` lists the receipts of a node.",
            ),
        ),
    ),
    lesson="""The list is complete, because a receipt is recorded before the value is sent. It
    includes the secrets of removed services. `strongroom secret where NAME` does the reverse: it
    lists the nodes that had a secret.""",
    set_up=_set_up,
)
