"""The exercise `rotate`: replace a running service's credential without a single failed call."""

from collections.abc import Iterator

from strongroom.lab.runtime.stage import TWITTER, Lab
from strongroom.lab.tasks import outcomes, provider
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task


def _set_up(lab: Lab) -> Facts:
    return {"issued": len(provider.list_credentials(lab.layout))}


def _was_interrupted(lab: Lab, since: float) -> bool:
    """Return whether the service `twitter` had an outage after `since`, a Unix time.

    The service logs only when the result of its API calls changes. So any new log line counts as an
    outage.
    """
    return (lab.layout.logs / f"{TWITTER.name}.log").stat().st_mtime > since


def _watch_twitter(lab: Lab) -> tuple[list[str], provider.Credential | None]:
    """Watch the `twitter` service's API calls; return any problems, and the credential in use.

    The credential is None if there are problems.
    """
    before = provider.list_credentials(lab.layout)
    faults = list(outcomes.watch_twitter(lab))
    return faults, None if faults else provider.list_used(lab, before)[-1]


def _judge_move(lab: Lab, facts: Facts) -> Iterator[str]:
    """Check that the service `twitter` moved to a new credential without a failed API call.

    Yield an error message if it did not. Only the latest rotation is checked, so that the learner
    can try again.
    """
    faults, current = _watch_twitter(lab)
    if current is None:
        yield from faults
    elif current.number <= facts["issued"]:
        yield "twitter is not using a new credential"
    elif current.refused_since:
        yield "a call from twitter was refused during this rotation; rotate once more, without one"
    elif _was_interrupted(lab, since=current.issued_at):
        yield "twitter was without a credential during this rotation; rotate once more"


def _judge_revocation(lab: Lab, _facts: Facts) -> Iterator[str]:
    yield from outcomes.find_shared_credentials(lab)
    faults, current = _watch_twitter(lab)
    yield from faults
    older = provider.list_credentials(lab.layout)[: current.number - 1] if current else []
    if any(credential.is_valid for credential in older):
        yield "the third party still accepts the old credential"


TASK = Task(
    name="rotate",
    title="Rotate without a failed call",
    idea="rotation without an outage",
    difficulty=Difficulty.EASY,
    minutes=10,
    text="""The service twitter calls a third party ten times a second, with the secret
    `twitter-credential`. This credential is a year old, but has not leaked. Replace it with a new
    one and revoke the old one, without a single refused call.""",
    steps=(
        Step(
            "move twitter to a new credential",
            _judge_move,
            hints=(
                """Both credentials can be valid at the same time. Which order of steps avoids a
                failed call?""",
                "`strongroom secret rotate` returns when the new value is in place on the nodes.",
            ),
            is_prerequisite=True,
        ),
        Step(
            "revoke the old credential",
            _judge_revocation,
            hints=(
                "`third-party list` shows which credentials are valid, and which one is in use.",
            ),
        ),
    ),
    lesson="""Issue, distribute, revoke: in this order, twitter always has a valid credential.
    Revoke first only if a thief is using the old one. Nobody logged in to a node, and nothing was
    restarted. With a hook, the cluster does all three steps automatically: `strongroom lab
    --scenario by-itself`.""",
    set_up=_set_up,
    commands=provider.COMMANDS,
)
