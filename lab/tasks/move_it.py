"""`move-it`: a password in a `.env` file becomes a secret of a service."""

import hashlib
import secrets
from collections.abc import Iterator

from strongroom.lab.apps import spy
from strongroom.lab.layout import NODES
from strongroom.lab.stage import Lab, Service
from strongroom.lab.tasks import outcomes
from strongroom.lab.tasks.task import Difficulty, Facts, Task

_SERVICE = "shop"


def _set_up(lab: Lab) -> Facts:
    password = secrets.token_urlsafe(18)
    project = lab.layout.task / _SERVICE
    project.mkdir()
    (project / ".env").write_text(f"SHOP_PASSWORD={password}\n")
    return {"password": password}


def _missing(lab: Lab, facts: Facts) -> Iterator[str]:
    password = facts["password"].encode()
    if not any(_has(lab, node, hashlib.sha256(password).hexdigest()) for node in NODES):
        yield f"no service `{_SERVICE}` reads the password in /run/secrets on any node"
    elif _is_in_config(lab, facts["password"]):
        yield "the password is in a config, which every operator can read"
    for file in lab.layout.task.rglob("*"):
        if file.is_file() and password in file.read_bytes():
            yield f"{file.relative_to(lab.layout.task)} contains the password in clear text"


def _is_in_config(lab: Lab, password: str) -> bool:
    names = outcomes.list_names(lab, "config")
    show = ("strongroom", "config", "inspect", "--content")
    return any(password in lab.shell.look(*show, name).stdout for name in names)


def _has(lab: Lab, node: str, digest: str) -> bool:
    """Return whether the service reads this value on a node, under whatever name."""
    return digest in spy.read_digests(lab.mount_of(Service(_SERVICE, node, 0, "", "")))


TASK = Task(
    name="move-it",
    title="Move a password to Strongroom",
    difficulty=Difficulty.EASY,
    minutes=10,
    text="""The shop's password is in `shop/.env`, in clear text. Store it as a secret in the
    cluster, create a service `shop` that receives it on a node, and leave no copy in this
    directory.""",
    hints=(
        "`strongroom secret import --help`, or `strongroom secret create` with a file.",
        "`strongroom service create --help`: `--secret` gives a service a secret.",
        "The file `shop/.env` still has the password after an import.",
    ),
    solution="""\
strongroom secret import shop/.env
strongroom service create shop --secret shop-password
rm shop/.env
""",
    lesson="""The value is now encrypted in the managers' store, and is a file in memory on the
    service's node. To read it as the service: `strongroom-agent exec --service shop -- cat
    /run/secrets/shop-password`.""",
    set_up=_set_up,
    missing=_missing,
)
