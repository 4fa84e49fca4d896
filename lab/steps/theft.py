"""The scenario `stolen-worker`: a thief requests secrets with a node's stolen private key.

It shows which secrets the thief gets before and after the node is evicted.
"""

import shutil
from pathlib import Path

from strongroom.lab.machine.layout import LAB_PYTHON, MANAGERS, NODES
from strongroom.lab.runtime.stage import BLUE, RED, TWITTER, Lab, Step
from strongroom.lab.steps.disk import search_disks
from strongroom.lab.terminal.shell import LabError

_NODE = TWITTER.node
_PROBE = (LAB_PYTHON, "-m", "strongroom.lab.probes.stolen_certificate")


def _stolen_directory(lab: Lab) -> Path:
    return lab.layout.state / "scratch" / f"stolen-{_NODE}"


def _copy_disk(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown("a node to steal", lab.capabilities.why_no_delivery)
        return
    source, loot = lab.layout.node_data(_NODE), _stolen_directory(lab)
    lab.narrator.command(["cp", "-a", str(source), str(loot)])
    loot.parent.mkdir(mode=0o700, exist_ok=True)
    shutil.copytree(source, loot)
    lab.shell.run("ls", "-l", str(loot))
    lab.narrator.look_at(
        "the files: a key, a certificate and the trusted authorities. There are no secrets."
    )
    search_disks(
        lab,
        [lab.value_file(service.secret) for service in (TWITTER, RED, BLUE)],
        loot,
        control=False,
    )


def _use_stolen_key(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(
            "what a stolen key gives access to", lab.capabilities.why_no_delivery
        )
        return
    loot = str(_stolen_directory(lab))
    own = lab.shell.attempt(*_PROBE, loot, "issue", TWITTER.name, TWITTER.secret)
    check = "the thief gets the credential of twitter, which runs on that node"
    lab.narrator.observe(check, seen=own.code == 0)
    other = lab.shell.attempt(*_PROBE, loot, "issue", RED.name, RED.secret)
    none = lab.shell.attempt(*_PROBE, loot, "issue", "no-such-service", "no-such-secret")
    lab.narrator.observe("the thief does not get red's secret (403)", seen=": 403 " in other.stdout)
    lab.narrator.observe(
        "another node's secret and a secret that does not exist get the same response",
        seen=other.stdout == none.stdout,
    )
    for what, path in (
        ("names", "/v1/secrets"),
        ("services", "/v1/services"),
        ("nodes", "/v1/nodes"),
    ):
        done = lab.shell.attempt(*_PROBE, loot, "get", path)
        lab.narrator.observe(f"the thief is shown no {what} (403)", seen=": 403 " in done.stdout)


def _evict(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown("an eviction", lab.capabilities.why_no_delivery)
        return
    view = lab.mount_of(TWITTER) / TWITTER.target
    if not view.exists():
        raise LabError(f"{_NODE} should hold {view} until it is removed")
    lab.shell.run("strongroom", "node", "evict", _NODE)
    lab.wait_until("the node wiped what it held", lambda: not view.exists())
    lab.narrator.observe("the real node wiped twitter's file", seen=not view.exists())
    done = lab.shell.attempt(
        *_PROBE, str(_stolen_directory(lab)), "issue", TWITTER.name, TWITTER.secret
    )
    lab.narrator.observe("the thief gets nothing more", seen=done.code != 0)
    control = lab.shell.attempt(
        *_PROBE, str(lab.layout.node_data(NODES[0])), "issue", RED.name, RED.secret
    )
    lab.narrator.observe("control: node1's own key still gets red's secret", seen=control.code == 0)


def _rotate(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown("a rotation afterwards", lab.capabilities.why_no_delivery)
        return
    socket = str(lab.layout.third_party_socket)
    old, new = lab.value_file(TWITTER.secret), lab.value_file("twitter-credential.2")
    call = [LAB_PYTHON, lab.app("twitter.py")]
    taken = lab.shell.attempt(*call, str(old), lab.third_party_url, "--once")
    check = "the credential that the thief copied still works at the third party"
    lab.narrator.observe(check, seen=taken.code == 0)
    lab.shell.run(*lab.third_party("issue", socket, str(new)))
    lab.shell.run("strongroom", "secret", "rotate", TWITTER.secret, str(new))
    lab.shell.run(*lab.third_party("revoke", socket, "1"))
    refused = lab.shell.attempt(*call, str(old), lab.third_party_url, "--once")
    lab.narrator.observe("now the copied credential is refused (401)", seen="401" in refused.stdout)
    good = lab.shell.attempt(*call, str(new), lab.third_party_url, "--once")
    lab.narrator.observe("control: the new credential is accepted", seen=good.code == 0)


COPY_DISK = Step(
    "Steal the disk of node2",
    """The thief has a copy of everything that the node stores on disk: its data directory. The
    secrets are not in it, because they are only in memory.""",
    _copy_disk,
    (*MANAGERS, *NODES),
    expected="The copy has the node's key and certificate, but no secret.",
)
ASK = Step(
    "What the thief gets",
    """With the node's key, the thief can act as the node. The thief gets exactly what that node
    gets: the secrets of the services that are placed on it.""",
    _use_stolen_key,
    (*MANAGERS, *NODES),
    expected="The thief gets twitter's credential, but not red's password.",
)
EVICT = Step(
    "Evict the node",
    """After one command, every manager refuses the node's certificate, even though it has not
    expired. The real node is told to wipe its files, and is disconnected.""",
    _evict,
    (*MANAGERS, *NODES),
    expected="The stolen certificate no longer gets any secret.",
)
ROTATE = Step(
    "Rotate what the thief has read",
    """The thief may have copied the credential before the eviction, and nobody can undo that. The
    credential must be changed in the system that accepts it.""",
    _rotate,
    (*MANAGERS, "third-party"),
    expected="The stolen credential works until the third party revokes it.",
)
