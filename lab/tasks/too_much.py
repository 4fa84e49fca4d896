"""The exercise `too-much`: the service `red` was mistakenly given another service's password."""

from collections.abc import Iterator

from strongroom.lab.runtime.stage import BLUE, RED, Idea, Lab
from strongroom.lab.tasks import deliveries
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task


def _set_up(lab: Lab) -> Facts:
    lab.shell.run("strongroom", "service", "update", RED.name, "--secret-add", BLUE.secret)
    return {}


def _judge_access(lab: Lab, _facts: Facts) -> Iterator[str]:
    if not (lab.mount_of(RED) / RED.target).is_file():
        yield f"{RED.name} does not have its own password"
        return
    red = lab.shell.ask("strongroom", "service", "inspect", RED.name)
    if BLUE.secret in [reference["source"] for reference in red["spec"]["references"]]:
        yield f"{RED.name} reads {BLUE.secret}"


def _judge_password(lab: Lab, _facts: Facts) -> Iterator[str]:
    file = lab.mount_of(BLUE) / BLUE.target
    password = file.read_bytes().strip() if file.is_file() else b""
    if "Traceback" in (lab.layout.logs / f"{BLUE.name}.log").read_text():
        yield f"{BLUE.name} crashed without its password; type `exit`, and start the exercise again"
    elif not password:
        yield f"{BLUE.name} has no password"
    else:
        for service in deliveries.to_other_services(lab.layout, BLUE.name):
            if service.knows(lab.layout, password):
                yield f"{service.name} knows the password that {BLUE.name} uses"


TASK = Task(
    name="too-much",
    title="Keep red out of blue",
    idea=Idea.LEAST_PRIVILEGE,
    difficulty=Difficulty.MEDIUM,
    minutes=10,
    text="""Red and blue belong to two companies and run on one node. Somebody copied one line too
    many: the service red receives `blue-password`. Remove red's access, then rotate the password:
    red may have copied it. Blue must have its password at all times.""",
    steps=(
        Step(
            "remove red's access",
            _judge_access,
            hints=(
                "`strongroom secret where blue-password` shows which services had which version.",
                "`strongroom service update --help`: a secret can be removed from a service.",
            ),
            is_prerequisite=True,
        ),
        Step(
            "rotate blue's password",
            _judge_password,
            hints=("Red has already read the password, so the password needs a new value.",),
        ),
    ),
    lesson="""Red did not have to break in, because it was given the wrong secret. Remove the access
    first and rotate second, so that red is not sent the new value. Labels limit which operators may
    give a secret to a service. With root, `strongroom lab --scenario two-teams` shows that.""",
    set_up=_set_up,
)
