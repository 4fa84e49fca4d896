"""The scenario `bad-rotation`: an invalid credential fails on the canary, and is rolled back."""

import json

from strongroom.lab.machine.layout import NODES, PYTHON
from strongroom.lab.runtime.stage import TWITTER, Lab, Step, on_node, output_of, start_copy
from strongroom.lab.steps.placing import make_value
from strongroom.lab.terminal.shell import Done, LabError

_INVOLVED = ("m1", *NODES, "twitter", "twitter-node1", "third-party")
_COPIES = (on_node(TWITTER, NODES[0]), TWITTER)
_PROCESSES = {NODES[0]: f"{TWITTER.name}-{NODES[0]}", NODES[1]: TWITTER.name}
_ACCEPTED = "twitter: the API answers 200"
_REFUSED = "twitter: the API answers 401"
_NOT_SHOWN = "a service's health check decides whether a rotation continues"


def _add_health_check(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_isolation)
        return
    update = ("strongroom", "service", "update", TWITTER.name)
    lab.shell.run(*update, "--constraint-rm", "node.labels.side==right", "--replicas", "2")
    start_copy(lab, _COPIES[0])
    call = [PYTHON, "-I", lab.app("twitter.py"), f"/run/secrets/{TWITTER.target}"]
    check = ("--health-cmd", json.dumps([*call, lab.third_party_url, "--once"]))
    how = ("--health-interval", "500ms", "--health-retries", "2", "--update-canary", "1")
    lab.shell.run(
        *update, *check, *how, "--update-monitor", "500ms", "--update-failure-action", "rollback"
    )
    lab.wait_until("both are healthy", lambda: _health(lab) == ["healthy"] * 2, *NODES)
    lab.shell.run("strongroom", "service", "ps", TWITTER.name)
    lab.narrator.look_at(
        "HEALTH: the result of the health check for the version that is mounted now."
    )
    lab.narrator.observe(
        "twitter is healthy on", seen=_list_healthy_nodes(lab), expected=list(NODES)
    )


def _rotate_well(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_isolation)
        return
    socket, new = str(lab.layout.third_party_socket), lab.value_file("twitter-credential.2")
    lab.shell.run(*lab.third_party("issue", socket, str(new)))
    done = lab.shell.run("strongroom", "secret", "rotate", TWITTER.secret, str(new))
    canary, *others = _list_released_nodes(done)
    lab.narrator.observe(
        "one node, the canary, gets the new credential first", seen=len(others) == 1
    )
    proven = done.stdout.index(f"{canary} (service twitter): done")
    later = done.stdout.index(f"{others[0]} (service twitter): released")
    lab.narrator.observe("the other node gets it after the canary is healthy", seen=proven < later)
    wanted = lab.digest_of(new)
    everywhere = [lab.digest_in_place(copy) == wanted for copy in _COPIES]
    lab.narrator.observe("both files hold the new credential", seen=all(everywhere))
    lab.narrator.observe("calls that were refused", seen=lab.usage()["refused"], expected=0)
    lab.narrator.say("The old credential is revoked at the third party.")
    lab.shell.run(*lab.third_party("revoke", socket, "1"))


def _rotate_badly(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_isolation)
        return
    make_value(lab, "twitter-credential.mistyped")
    bad, before = lab.value_file("twitter-credential.mistyped"), _read_api_statuses(lab)
    accepted = _count_accepted(lab)
    done = lab.shell.attempt("strongroom", "secret", "rotate", TWITTER.secret, str(bad))
    check = "the command reports the rollback with the exit code"
    lab.narrator.observe(check, seen=done.code, expected=6)
    released = _list_released_nodes(done)
    lab.narrator.observe("nodes that received the bad credential", seen=len(released), expected=1)
    good = lab.digest_of(lab.value_file("twitter-credential.2"))
    in_place = [lab.digest_in_place(copy) == good for copy in _COPIES]
    lab.narrator.observe("both files hold the good credential", seen=in_place == [True, True])
    lab.wait_until("the canary works again", lambda: _works(lab, released[0]), *_involved_apps())
    lab.wait_until(
        "calls continue", lambda: _count_accepted(lab) > accepted + 10, *_involved_apps()
    )
    new_lines = {
        node: lines[len(before[node]) :] for node, lines in _read_api_statuses(lab).items()
    }
    canary = new_lines.pop(released[0])
    came_back = canary == [_REFUSED, _ACCEPTED]
    lab.narrator.observe("twitter on the canary was refused briefly", seen=came_back)
    (noticed,) = new_lines.values()
    lab.narrator.observe(
        "problems that twitter on the other node noticed", seen=noticed, expected=[]
    )


def _show_history(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_isolation)
        return
    lab.shell.run("strongroom", "rollout", "ls")
    lab.shell.run("strongroom", "secret", "versions", TWITTER.secret)
    lab.shell.run("strongroom", "secret", "where", TWITTER.secret, "--version", "3")
    where = lab.shell.ask("strongroom", "secret", "where", TWITTER.secret, "--version", "3")
    nodes = [receipt["node"] for receipt in where["receipts"]]
    lab.narrator.observe("nodes that may have had version 3", seen=len(nodes), expected=1)
    good = str(lab.value_file("twitter-credential.4"))
    lab.shell.run(*lab.third_party("issue", str(lab.layout.third_party_socket), good))
    done = lab.shell.attempt("strongroom", "secret", "rotate", TWITTER.secret, good)
    lab.narrator.observe("the next good credential rolls out normally", seen=done.code == 0)
    lab.shell.run("strongroom", "service", "ps", TWITTER.name)


def _tasks(lab: Lab) -> list[dict[str, object]]:
    found: list[dict[str, object]] = lab.shell.ask("strongroom", "service", "ps", TWITTER.name)
    return found


def _health(lab: Lab) -> list[object]:
    return [task["health"] for task in _tasks(lab)]


def _list_healthy_nodes(lab: Lab) -> list[str]:
    return sorted(str(task["node"]) for task in _tasks(lab) if task["health"] == "healthy")


def _list_released_nodes(done: Done) -> list[str]:
    """Return the nodes to which a rotation sent the new value, earliest first.

    They are read from the output of `done`, a finished `secret rotate` command. Raises LabError if
    the output lists no node.
    """
    end = " (service twitter): released"
    found = [line.removesuffix(end) for line in done.stdout.splitlines() if line.endswith(end)]
    if not found:
        raise LabError("the rotation reached no node")
    return found


def _read_api_statuses(lab: Lab) -> dict[str, list[str]]:
    """Return the output lines of the example service `twitter`, by node.

    The service prints a line whenever the HTTP status that it gets from the third party changes.
    """
    return {node: output_of(lab, process) for node, process in _PROCESSES.items()}


def _works(lab: Lab, node: str) -> bool:
    return _read_api_statuses(lab)[node][-1] == _ACCEPTED


def _count_accepted(lab: Lab) -> int:
    return sum(lab.usage()["accepted"])


def _involved_apps() -> tuple[str, ...]:
    return tuple(_PROCESSES.values())


ASK_WHETHER_IT_WORKS = Step(
    "Give twitter a health check",
    """Twitter now runs on both nodes. A delivered credential may still be wrong, so each node runs
    a health check as twitter that uses the credential in the file. A change goes to one node first,
    the canary. If the check fails there, the change is rolled back everywhere.""",
    _add_health_check,
    _INVOLVED,
    expected="The health check passes on both nodes.",
)
ROTATE_WELL = Step(
    "A good rotation",
    """The third party issues a new credential. One command delivers it to the canary, watches the
    canary's health check for a while, and then continues with the other node.""",
    _rotate_well,
    _INVOLVED,
    expected="Both nodes get the new credential, one after the other.",
)
ROTATE_BADLY = Step(
    "A bad rotation",
    """An operator pastes the wrong line: a credential that the third party never issued. Strongroom
    cannot detect that, but the canary's health check can.""",
    _rotate_badly,
    _INVOLVED,
    expected="""The canary's check fails, and the rotation is rolled back. The other node never gets
    the bad credential.""",
)
LOOK_BACK = Step(
    "What was recorded",
    """The failed version keeps its number and is no longer delivered to any node. You can see which
    nodes may have had it, because each delivery is recorded before the value leaves a manager.""",
    _show_history,
    _INVOLVED,
    expected="The record shows that only the canary had the bad version.",
)
