"""`rotate`: a credential is replaced while a service uses it, and no call fails."""

from collections.abc import Iterator

from strongroom.lab.stage import TWITTER, Lab
from strongroom.lab.tasks import outcomes, provider
from strongroom.lab.tasks.task import Difficulty, Facts, Task


def _set_up(lab: Lab) -> Facts:
    return {"issued": len(provider.list_credentials(lab.layout)), "gaps": _count_gaps(lab)}


def _count_gaps(lab: Lab) -> int:
    """Return how often twitter found no credential, and so made no calls."""
    return (lab.layout.logs / f"{TWITTER.name}.log").read_text().count("there is no credential")


def _missing(lab: Lab, facts: Facts) -> Iterator[str]:
    """Judge the last rotation, so that a learner who made a mistake can do another one."""
    before = provider.list_credentials(lab.layout)
    faults = list(outcomes.watch_twitter(lab))
    yield from faults
    now = provider.list_credentials(lab.layout)
    in_use = [one for one, earlier in zip(now, before, strict=False) if one.calls > earlier.calls]
    if _count_gaps(lab) > facts["gaps"]:
        yield "twitter was without a credential; leave with `exit` and start the task again"
    if faults or not in_use:
        return
    current = in_use[-1]
    if current.number <= facts["issued"]:
        yield "twitter is not using a new credential"
    elif current.refused_since:
        yield "a call from twitter was refused during this rotation; rotate once more, without one"
    if any(one.is_valid for one in now[: max(current.number - 1, facts["issued"])]):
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
