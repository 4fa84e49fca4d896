"""The exercise `broken-rotation`: undo a rotation to an invalid credential."""

from collections.abc import Iterator

from strongroom.lab.runtime.stage import TWITTER, Lab
from strongroom.lab.steps.placing import make_value
from strongroom.lab.tasks import outcomes
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task


def _set_up(lab: Lab) -> Facts:
    make_value(lab, "mistyped")
    lab.shell.run("strongroom", "secret", "rotate", TWITTER.secret, str(lab.value_file("mistyped")))
    return {}


def _find_faults(lab: Lab, _facts: Facts) -> Iterator[str]:
    yield from outcomes.find_shared_credentials(lab)
    yield from outcomes.watch_twitter(lab)


TASK = Task(
    name="broken-rotation",
    title="A rotation that breaks the service",
    idea="recovery from a bad rotation",
    difficulty=Difficulty.EASY,
    minutes=5,
    text="""Two minutes ago somebody rotated `twitter-credential` and went home. Since then the
    third party has refused every call from twitter. Nobody has the old value in a file. Make the
    calls work again.""",
    steps=(
        Step(
            "make twitter's calls work",
            _find_faults,
            hints=(
                """`strongroom secret versions twitter-credential` shows which versions are
                retained.""",
                "`strongroom secret --help`: a rotation can be undone.",
            ),
        ),
    ),
    lesson="""The previous version is retained for this purpose. With a health check and an update
    policy, the cluster tries a new value on one node first and rolls it back automatically if it
    fails. With root, `strongroom lab --scenario bad-rotation` shows that.""",
    set_up=_set_up,
)
