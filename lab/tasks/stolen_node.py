"""`stolen-node`: a node was stolen, with a credential that works at a third party."""

from collections.abc import Iterator

from strongroom.lab.layout import NODES
from strongroom.lab.shell import LabError
from strongroom.lab.stage import BLUE, RED, TWITTER, Lab, on_node
from strongroom.lab.tasks import deliveries, outcomes
from strongroom.lab.tasks.task import Difficulty, Facts, Task

_NODE = TWITTER.node


def _set_up(lab: Lab) -> Facts:
    """Keep what the thief has: the credential that is in place."""
    done = lab.shell.look(*lab.exec_words(TWITTER, "cat", lab.secret_path(TWITTER)))
    if done.code:
        raise LabError(f"{TWITTER.name} has no credential")
    stolen = lab.value_file("stolen-credential")
    stolen.touch(0o600)
    stolen.write_text(done.stdout)
    return {}


def _missing(lab: Lab, _facts: Facts) -> Iterator[str]:
    nodes = [node["name"] for node in lab.shell.ask("strongroom", "node", "ls")]
    if _NODE in nodes:
        yield f"{_NODE} is still a member of the cluster"
    live = lab.shell.ask("strongroom", "node", "exposure", _NODE)["live"]
    if live:
        yield f"values that {_NODE} had and that are still in use: {live}"
    if lab.is_accepted(lab.value_file("stolen-credential")):
        yield "the third party still accepts the stolen credential"
    thief = deliveries.to_node(_NODE)
    yield from thief.find_faults(lab)
    for service in (RED, BLUE):
        values = deliveries.read_values(lab.mount_of(service))
        if any(thief.knows(lab.layout, value) for value in values):
            yield f"{_NODE} knows a password that {service.name} uses"
    yield from outcomes.find_shared_credentials(lab)
    moved = on_node(TWITTER, NODES[0])
    if not (lab.mount_of(moved) / moved.target).is_file():
        yield f"{moved.name} has no credential on {moved.node}"
    elif lab.shell.look(*lab.service_command(moved), "--once").code:
        yield f"the third party refuses {moved.name}'s call from {moved.node}"


TASK = Task(
    name="stolen-node",
    title="Evict a stolen node",
    difficulty=Difficulty.MEDIUM,
    minutes=15,
    text="""Node2 was stolen from its rack while it was running. Remove it from the cluster, replace
    every secret that it had, and place twitter on node1 with a credential that works. The stolen
    credential must be revoked at the third party: `third-party issue FILE` writes a new one to a
    file, and `third-party revoke` revokes all but the newest one.""",
    hints=(
        "`strongroom node --help`: one command removes a node and flags its secrets for rotation.",
        "`strongroom secret ls` warns until all flagged secrets have a new value.",
        "Each credential that reached node2 stays valid until it is revoked at the third party.",
        "`strongroom service ps twitter` says why twitter has no node.",
    ),
    solution="""\
strongroom node evict node2 --rotate
third-party issue new
strongroom secret rotate twitter-credential new
third-party revoke
strongroom service update twitter --constraint node.labels.side==left
for secret in $(strongroom secret ls 2>&1 | sed -n 's/.*: secret \\(.*\\) must be rotated.*/\\1/p')
do
    head -c 24 /dev/urandom | base64 -w0 | strongroom secret rotate "$secret"
done
""",
    lesson="""Eviction stops future deliveries. Secrets that were already delivered must be rotated,
    and the delivery receipts show which ones they are. An old credential works until the third
    party revokes it.""",
    set_up=_set_up,
    missing=_missing,
)
