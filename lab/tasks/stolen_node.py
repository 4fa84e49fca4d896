"""The exercise `stolen-node`: evict a stolen node, and replace the secrets that it had."""

from collections.abc import Iterator

from strongroom.lab.machine.layout import NODES
from strongroom.lab.runtime.stage import BLUE, RED, TWITTER, Idea, Lab, on_node
from strongroom.lab.tasks import deliveries, outcomes, provider
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task
from strongroom.lab.terminal.shell import LabError

_NODE = TWITTER.node
_THIEF = deliveries.to_node(_NODE)


def _set_up(lab: Lab) -> Facts:
    """Save a copy of the `twitter` service's credential, to represent what the thief stole."""
    done = lab.shell.look(*lab.exec_words(TWITTER, "cat", lab.secret_path(TWITTER)))
    if done.code:
        raise LabError(f"{TWITTER.name} has no credential")
    stolen = lab.value_file("stolen-credential")
    stolen.touch(0o600)
    stolen.write_text(done.stdout)
    return {}


def _judge_membership(lab: Lab, _facts: Facts) -> Iterator[str]:
    if _NODE in outcomes.list_names(lab, "node"):
        yield f"{_NODE} is still a member of the cluster"


def _judge_revocation(lab: Lab, _facts: Facts) -> Iterator[str]:
    stolen = lab.value_file("stolen-credential")
    if lab.is_accepted(stolen):
        yield "the third party still accepts the stolen credential"
    yield from _THIEF.find_faults(lab, besides=stolen.read_text().split())


def _judge_secrets(lab: Lab, _facts: Facts) -> Iterator[str]:
    if live := lab.shell.ask("strongroom", "node", "exposure", _NODE)["live"]:
        yield f"values that {_NODE} had and that are still in use: {live}"
    for service in (RED, BLUE):
        values = deliveries.read_values(lab.mount_of(service))
        if any(_THIEF.knows(lab.layout, value) for value in values):
            yield f"{_NODE} knows a password that {service.name} uses"


def _judge_twitter(lab: Lab, _facts: Facts) -> Iterator[str]:
    yield from outcomes.find_shared_credentials(lab)
    moved = on_node(TWITTER, NODES[0])
    if not (lab.mount_of(moved) / moved.target).is_file():
        yield f"{moved.name} has no credential on {moved.node}"
    elif lab.shell.look(*lab.service_command(moved), "--once").code:
        yield f"the third party refuses {moved.name}'s call from {moved.node}"
    for service in (RED, BLUE):  # changing the node's label for twitter moves them away
        if not (lab.mount_of(service) / service.target).is_file():
            yield f"{service.name} has lost its password on {service.node}"


TASK = Task(
    name="stolen-node",
    title="Evict a stolen node",
    idea=Idea.IDENTITY,
    difficulty=Difficulty.MEDIUM,
    minutes=15,
    text="""Node2 was stolen from its rack while it was running. Remove it from the cluster, replace
    every secret that it had, and place twitter on node1 with a credential that works. Red and blue
    must stay there. The stolen credential must be revoked at the third party. A thief's machine can
    lie, so do not believe its report that it has wiped its files.""",
    steps=(
        Step(
            "remove node2",
            _judge_membership,
            hints=(
                """`strongroom node --help`: one command removes a node and flags its secrets for
                rotation.""",
            ),
        ),
        Step(
            "revoke the stolen credential",
            _judge_revocation,
            hints=(
                """Each credential that reached node2 stays valid until it is revoked at the third
                party.""",
            ),
        ),
        Step(
            "replace node2's secrets",
            _judge_secrets,
            hints=("`strongroom secret ls` warns until all flagged secrets have a new value.",),
        ),
        Step(
            "make twitter work on node1",
            _judge_twitter,
            hints=(
                """`strongroom service ps twitter` says why twitter has no node. Change twitter's
                `--constraint`, not the node's label: red and blue need `side=left` on node1.""",
                "The third party accepts only a key that it has issued: `third-party issue FILE`.",
            ),
        ),
    ),
    lesson="""Eviction stops future deliveries, so evict before you rotate. The delivery receipts
    show which secrets must be rotated. A stolen credential works until the third party revokes it:
    do that early, even if a service then fails for a while.""",
    set_up=_set_up,
    commands=provider.COMMANDS,
)
