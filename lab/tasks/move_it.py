"""The exercise `move-it`: move a service's password from a `.env` file into Strongroom."""

import secrets
from collections.abc import Iterator

from strongroom.lab.machine.layout import NODES
from strongroom.lab.runtime.stage import Idea, Lab, Service
from strongroom.lab.tasks import decoding, deliveries, outcomes
from strongroom.lab.tasks.recipient import DISTINCT_LENGTH
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task

_SERVICE = "shop"


def _set_up(lab: Lab) -> Facts:
    password = secrets.token_urlsafe(18)
    project = lab.layout.task / _SERVICE
    project.mkdir()
    (project / ".env").write_text(f"SHOP_PASSWORD={password}\n")
    return {"password": password}


def _judge_delivery(lab: Lab, facts: Facts) -> Iterator[str]:
    original = facts["password"].encode()
    in_use = _find_passwords(lab, original)
    if not in_use:
        yield f"no service `{_SERVICE}` reads the password from a secret on any node"
    for service in deliveries.to_other_services(lab.layout, _SERVICE):
        if any(service.knows(lab.layout, password) for password in in_use):
            yield f"{service.name} has kept a copy of the password, so the shop needs a new one"
    yield from _find_copies(_read_cluster(lab), _select_distinct(in_use) if in_use else {original})


def _judge_directory(lab: Lab, facts: Facts) -> Iterator[str]:
    original = facts["password"].encode()
    passwords = _select_distinct(_find_passwords(lab, original))
    yield from _find_copies(_read_files(lab), passwords | {original})


def _select_distinct(values: list[bytes]) -> set[bytes]:
    return {value for value in values if len(value) >= DISTINCT_LENGTH}


def _find_copies(places: Iterator[tuple[str, bytes]], passwords: set[bytes]) -> Iterator[str]:
    for place, content in places:
        if any(password in content for password in passwords):
            yield f"{place} contains the password in clear text"
        elif any(decoding.contains(content, password) for password in passwords):
            yield f"{place} contains the password in a form that anybody can decode"


def _find_passwords(lab: Lab, original: bytes) -> list[bytes]:
    """Return the values that could be the current password of the service `shop`.

    `original` is the password from the `.env` file. If the service still receives it, it is the
    only result.

    If the original was rotated or has leaked, any of the service's secrets could be the
    replacement. All their values are then returned. In other cases the list is empty.
    """
    mounts = [lab.mount_of(Service(_SERVICE, node, 0, "", "")) for node in NODES]
    values = [value for mount in mounts for value in deliveries.read_values(mount)]
    if any(original in value for value in values):
        return [original]
    others = deliveries.to_other_services(lab.layout, _SERVICE)
    has_leaked = any(service.knows(lab.layout, original) for service in others)
    return values if values and (has_leaked or _is_rotated(lab, original)) else []


def _is_rotated(lab: Lab, original: bytes) -> bool:
    """Return whether the learner appears to have rotated the password of the service `shop`.

    The service must once have received `original`, the password from the `.env` file. It must now
    have a secret with a version number above 1.
    """
    return deliveries.to_service(_SERVICE).knows(lab.layout, original) and any(
        receipt["service"] == _SERVICE and receipt["held"] and receipt["version"] > 1
        for node in NODES
        for receipt in lab.shell.ask("strongroom", "node", "exposure", node)["receipts"]
    )


def _read_files(lab: Lab) -> Iterator[tuple[str, bytes]]:
    for file in lab.layout.task.rglob("*"):
        if file.is_file():
            yield str(file.relative_to(lab.layout.task)), file.read_bytes()


def _read_cluster(lab: Lab) -> Iterator[tuple[str, bytes]]:
    """Yield the places in the cluster where any operator could read a misplaced password.

    The places are the configs, and the output of `secret ls` and `service ls`. Each is yielded as
    (description, content).
    """
    for name in outcomes.list_names(lab, "config"):
        config = lab.shell.look("strongroom", "config", "inspect", "--content", name)
        content = config.stdout.encode(errors="surrogateescape")
        yield f"the config {name}, which every operator can read,", content
    for kind in ("secret", "service"):
        listed = lab.shell.look("strongroom", kind, "ls", "--format", "json")
        yield f"the output of `strongroom {kind} ls --format json`", listed.stdout.encode()


TASK = Task(
    name="move-it",
    title="Move a password to Strongroom",
    idea=Idea.MEMORY,
    difficulty=Difficulty.EASY,
    minutes=10,
    text="""The shop's password is in `shop/.env`, in clear text. Store it as a secret in the
    cluster, create a service `shop` that receives it on a node, and leave no copy in this
    directory. No other service may learn it. You may change the password once the shop has it.""",
    steps=(
        Step(
            "deliver the password as a secret",
            _judge_delivery,
            hints=(
                "`strongroom secret import --help`, or `strongroom secret create` with a file.",
                "`strongroom service create --help`: `--secret` gives a service a secret.",
                """If the password has reached another service or a label, take it away and then use
                `strongroom secret rotate`. If you lost it, type `exit` and start again.""",
            ),
            is_prerequisite=True,
        ),
        Step(
            "leave no copy",
            _judge_directory,
            hints=("The file `shop/.env` still has the password after an import.",),
        ),
    ),
    lesson="""The value is now encrypted in the managers' store, and is a file in memory on the
    service's node. To list the service's files: `strongroom-agent exec --service shop -- sh -c
    'ls ${STRONGROOM_DEV_SECRETS:-/run/secrets}'`.""",
    set_up=_set_up,
)
