"""`rotate`: a credential is replaced while a service uses it, and no call fails."""

import shutil
from collections.abc import Iterator

from strongroom.lab.stage import TWITTER, Lab
from strongroom.lab.tasks.task import Difficulty, Facts, Task


def _set_up(lab: Lab) -> Facts:
    old = lab.value_file("replaced-credential")
    shutil.copy(lab.value_file(TWITTER.secret), old)
    return {"issued": len(lab.usage()["accepted"]), "refused": lab.usage()["refused"]}


def _missing(lab: Lab, facts: Facts) -> Iterator[str]:
    usage = lab.usage()
    if usage["refused"] > facts["refused"]:
        yield "a call from twitter was refused; leave with `exit` and start the task again"
    if not any(usage["accepted"][facts["issued"] :]):
        yield "twitter is not using a new credential"
    if lab.is_accepted(lab.value_file("replaced-credential")):
        yield "the third party still accepts the old credential"


TASK = Task(
    name="rotate",
    title="Rotate without a failed call",
    difficulty=Difficulty.EASY,
    minutes=10,
    text="""The service twitter calls a third party ten times a second, with the secret
    `twitter-credential`. This credential is a year old. Replace it with a new one and revoke the
    old one, without a single refused call. `third-party issue FILE` writes a new credential to a
    file, `third-party revoke` revokes all but the newest one, and `third-party usage` counts
    calls.""",
    hints=(
        (
            "Both credentials can be valid at the same time. Which order of steps avoids a failed "
            "call?"
        ),
        "`strongroom secret rotate` returns when the new value is in place on the nodes.",
    ),
    solution="""\
third-party issue new
strongroom secret rotate twitter-credential new
third-party revoke
rm new
""",
    lesson="""Issue, distribute, revoke: in this order, twitter always has a valid credential.
    Nobody logged in to a node, and nothing was restarted. With a hook, the cluster does all three
    steps automatically: `strongroom lab --scenario by-itself`.""",
    set_up=_set_up,
    missing=_missing,
)
