"""The scenario `compromise`: an attacker gains root access to node2.

The operator evicts the node, and the exposed secrets are rotated.
"""

import shutil

from strongroom.lab.machine.layout import LAB_PYTHON, MANAGERS, NODES
from strongroom.lab.runtime.stage import BLUE, RED, TWITTER, Lab, Step, on_node, start_copy
from strongroom.lab.steps import by_itself
from strongroom.lab.steps.placing import make_value

_INVOLVED = (*MANAGERS, *NODES, "twitter", "twitter-node1", "third-party")
_NODE = NODES[1]
_HELD = (RED.secret, TWITTER.secret)
_PROBE = (LAB_PYTHON, "-m", "strongroom.lab.probes.stolen_certificate")
_NOT_SHOWN = "a node to break into"


def _prepare_services(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    update = ("strongroom", "service", "update")
    lab.shell.run(*update, RED.name, "--constraint-rm", "node.labels.side==left", "--global")
    lab.shell.run(*update, TWITTER.name, "--constraint-rm", "node.labels.side==right")
    by_itself.SCHEDULE.run(lab)


def _break_in(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    source, loot = lab.layout.node_data(_NODE), _stolen_directory(lab)
    lab.narrator.command(["cp", "-a", str(source), loot])
    shutil.copytree(source, loot)
    mount = lab.mount_of(TWITTER)
    lab.shell.run(
        "ls", "-l", f"{mount}/..data/", str(lab.mount_of(on_node(RED, _NODE))) + "/..data/"
    )
    lab.narrator.say("The attacker copies twitter's credential, and tries it from elsewhere.")
    copied = lab.layout.private / "copied-credential"
    copied.touch(0o600)
    copied.write_bytes((mount / TWITTER.target).read_bytes())
    taken = lab.shell.attempt(*_build_api_call(lab))
    lab.narrator.observe("the third party accepts the copied credential", seen=taken.code == 0)


def _show_exposure(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    lab.shell.run("strongroom", "node", "exposure", _NODE)
    exposure = lab.shell.ask("strongroom", "node", "exposure", _NODE)
    had = sorted({receipt["secret"] for receipt in exposure["receipts"]})
    lab.narrator.observe(f"secrets that {_NODE} may have had", seen=had, expected=sorted(_HELD))
    lab.shell.run("strongroom", "secret", "where", RED.secret)
    lab.narrator.observe(
        f"{RED.secret} is or was on", seen=_list_receiving_nodes(lab, RED.secret), expected=[*NODES]
    )
    lab.narrator.observe(
        f"{BLUE.secret} is or was on",
        seen=_list_receiving_nodes(lab, BLUE.secret),
        expected=[BLUE.node],
    )


def _evict(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    mount = lab.mount_of(TWITTER) / TWITTER.target
    before = lab.digest_of(lab.value_file(TWITTER.secret))
    lab.shell.run("strongroom", "node", "evict", _NODE)
    lab.narrator.look_at(
        "OUTCOME: secrets with a schedule are being rotated. You must rotate the others."
    )
    lab.wait_until(f"{_NODE} wiped what it held", lambda: not mount.exists())
    lab.narrator.observe(f"the agent of {_NODE} wiped its files", seen=not mount.exists())
    lab.narrator.say("Twitter's task has moved to node1, and the lab starts its program there.")
    moved = on_node(TWITTER, NODES[0])
    lab.wait_until(
        "twitter's files are on node1", lambda: bool(lab.digest_in_place(moved)), NODES[0]
    )
    start_copy(lab, moved)
    lab.wait_until("the rotation is over", lambda: bool(by_itself.rotation(lab)["settled"]), "m1")
    changed = lab.digest_in_place(moved) != before
    lab.narrator.observe("twitter on node1 has a new credential", seen=changed)
    lab.shell.attempt("strongroom", "secret", "ls")
    lab.narrator.look_at("the warning below the table.")


def _rotate_the_rest(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    make_value(lab, f"{RED.secret}.2")
    new = lab.value_file(f"{RED.secret}.2")
    lab.shell.run("strongroom", "secret", "rotate", RED.secret, str(new))
    listed = lab.shell.run("strongroom", "secret", "ls")
    lab.narrator.observe("nothing is left to rotate", seen="must be rotated" not in listed.said)
    lab.shell.run("strongroom", "node", "exposure", _NODE)
    exposure = lab.shell.ask("strongroom", "node", "exposure", _NODE)
    check = "versions that the node had and that are still in use"
    lab.narrator.observe(check, seen=exposure["live"], expected=0)


def _try_stolen_copies(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    refused = lab.shell.attempt(*_build_api_call(lab))
    lab.narrator.observe("the copied credential is refused (401)", seen="401" in refused.stdout)
    issue = ("issue", RED.name, RED.secret)
    thief = lab.shell.attempt(*_PROBE, _stolen_directory(lab), *issue)
    lab.narrator.observe("the copied node certificate gets no secret", seen=thief.code != 0)
    own = lab.shell.attempt(*_PROBE, str(lab.layout.node_data(NODES[0])), *issue)
    lab.narrator.observe("control: node1's certificate gets the secret", seen=own.code == 0)
    new = _list_receiving_nodes(lab, RED.secret, "2") + _list_receiving_nodes(
        lab, TWITTER.secret, "2"
    )
    lab.narrator.observe("the new versions went to", seen=sorted(set(new)), expected=[NODES[0]])
    accepted = sum(lab.usage()["accepted"])
    lab.wait_until(
        "calls continue", lambda: sum(lab.usage()["accepted"]) > accepted, "twitter-node1"
    )
    lab.narrator.observe("twitter works on node1", seen=True)


def _stolen_directory(lab: Lab) -> str:
    return str(lab.layout.private / f"copy-of-{_NODE}")


def _build_api_call(lab: Lab) -> list[str]:
    """Return the command that calls the third party with the stolen credential."""
    copied = str(lab.layout.private / "copied-credential")
    return [LAB_PYTHON, lab.app("twitter.py"), copied, lab.third_party_url, "--once"]


def _list_receiving_nodes(lab: Lab, secret: str, version: str = "1") -> list[str]:
    words = ("strongroom", "secret", "where", secret, "--version", version)
    return sorted({str(receipt["node"]) for receipt in lab.shell.ask(*words)["receipts"]})


SPREAD = Step(
    "A cluster with something to lose",
    """Red now runs on both nodes, and twitter may run on either. The cluster generates twitter's
    credential, and a hook changes it at the third party. Red's password is rotated by hand.""",
    _prepare_services,
    _INVOLVED,
    expected="Node2 has red's password and twitter's credential.",
)
BREAK_IN = Step(
    "Somebody is root on node2",
    """No secrets manager can protect a node from its own root user, who can read everything that is
    mounted there. The attacker copies the secret files and the node's key and certificate.""",
    _break_in,
    _INVOLVED,
    expected="The third party accepts the copied credential.",
)
ASK = Step(
    "What does the attacker have?",
    """Each delivery was recorded before the value left a manager. One command lists the deliveries,
    so you need not search any logs.""",
    _show_exposure,
    _INVOLVED,
    expected="The list has red's password and twitter's credential, but not blue's password.",
)
EVICT = Step(
    "Evict the node",
    """One command does it all. The node receives no more secrets and is told to wipe its files. The
    secrets that it had are flagged for rotation, and those with a schedule are rotated
    automatically.""",
    _evict,
    _INVOLVED,
    expected="Twitter moves to node1, and gets a new credential there.",
)
ROTATE_THE_REST = Step(
    "What is left to do",
    """Red's password has no hook, so an operator must rotate it. The cluster shows a warning until
    then.""",
    _rotate_the_rest,
    _INVOLVED,
    expected="After red's password is rotated, the warning is gone.",
)
TRY = Step(
    "The stolen copies no longer work",
    "The attacker still has the copied credential and certificate, and tries to use them.",
    _try_stolen_copies,
    _INVOLVED,
    expected="The third party refuses the credential, and the manager refuses the certificate.",
)
