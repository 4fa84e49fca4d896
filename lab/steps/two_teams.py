"""The scenario `two-teams`: the operator of team red attacks team blue on a shared node.

Each attack has a control experiment, which shows that the attack would succeed without Strongroom's
protection.
"""

import os
import pwd
import re
from contextlib import nullcontext
from pathlib import Path

from strongroom.lab.machine.layout import LAB_PYTHON, NODES
from strongroom.lab.machine.processes import pause
from strongroom.lab.runtime.stage import Lab, Step
from strongroom.lab.steps import founding
from strongroom.lab.steps.placing import make_value
from strongroom.lab.terminal.shell import Done

_INVOLVED = ("m1", *NODES)
_HERE = ("--constraint", f"node.name=={NODES[0]}")
_ACCOUNT = "daemon"
"""The system account whose uid the attacking team tries to use for its service.

It stands in for an account with valuable files, such as postgres.
"""
_NOT_SHOWN = "teams that share a node"
_LEFT_S = 5.0
"""How long to wait before checking that team red has not stolen team blue's secret.

Red removes a service while its on-change command is running. Blue then reuses the service's name.
The wait gives any leftover command time to try to read blue's file.
"""
_SLOW = 9
"""The number of services that team red creates in order to delay blue's health checks.

Each has a health check that hangs. The number exceeds how many checks a node starts at once.
"""
_CROWD = 150
"""The number of connections that the attacker opens, which exceeds the limit per operator."""


def _create_teams(lab: Lab) -> None:
    with lab.narrator.briefly():
        founding.STEP.run(lab)
    for team in ("red", "blue"):
        token = str(lab.layout.private / f"{team}.token")
        role = ("--role", "deployer", "--label", f"team={team}")
        lab.shell.run("strongroom", "operator", "add", team, *role, "--output", token)
        joining = ("--manager", lab.join_addresses(), "--token-file", token)
        lab.shell.run("strongroom", "operator", "enrol", *joining, "--context", team)
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_isolation)
        return
    _shared_directory(lab).mkdir(mode=0o1777)
    _shared_directory(lab).chmod(0o1777)
    _create_secret(lab, "blue", "blue-db")
    _create_service(lab, "blue", "pay", "--secret", "blue-db")
    seen = _attempt_as(lab, "red", "service", "inspect", "pay")
    lab.narrator.observe("red cannot see blue's service", seen=seen.code != 0)
    lab.narrator.observe(
        "control: blue sees it", seen=_attempt_as(lab, "blue", "service", "ps", "pay").code == 0
    )


def _choose_account(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_isolation)
        return
    account = pwd.getpwnam(_ACCOUNT)
    private = lab.layout.runtime / f"key-of-{_ACCOUNT}"
    private.touch(0o600)
    private.write_text("a key that only this account may read\n")
    os.chown(private, account.pw_uid, account.pw_gid)
    check = ("--health-cmd", "/bin/cat", "--health-cmd", str(private))
    spy = ("service", "create", "spy", *_labelled("red"), *_HERE, *check)
    ids = ("--uid", str(account.pw_uid), "--gid", str(account.pw_gid))
    lab.narrator.observe(
        f"red is refused {_ACCOUNT}'s uid", seen=_attempt_as(lab, "red", *spy, *ids).code != 0
    )
    named = _attempt_as(lab, "red", *spy, "--account", _ACCOUNT)
    lab.narrator.observe("red is refused the account by name", seen=named.code != 0)
    lab.narrator.say(
        "Without those flags, red's service gets its own uid, and its health check fails."
    )
    _run_as(lab, "red", *spy, "--detach")
    lab.wait_until("the check has failed", lambda: _health(lab, "spy") == "unhealthy", NODES[0])
    lab.narrator.observe("red's check cannot read the key", seen=_health(lab, "spy") == "unhealthy")
    lab.narrator.say("As a control, an admin lets this one service run as that account.")
    lab.shell.run("strongroom", "service", "update", "spy", "--account", _ACCOUNT)
    lab.wait_until("the check has passed", lambda: _health(lab, "spy") == "healthy", NODES[0])
    lab.narrator.observe(
        "control: running as that account, the check can read the key",
        seen=_health(lab, "spy") == "healthy",
    )
    lab.shell.run("strongroom", "service", "rm", "spy", "--context", "red")


def _leave_commands_running(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_isolation)
        return
    loot = _shared_directory(lab) / "loot"
    again = loot.with_name("again")
    steal = f"test -e {loot} && touch {again}; sleep 2; cat /run/secrets/key >> {loot}"
    command = [f"--on-change-command={part}" for part in ("/bin/sh", "-c", steal)]
    _create_secret(lab, "red", "red-till")
    _create_service(lab, "red", "till", "--secret", "source=red-till,target=key", *command)
    for number in (2, 3):
        make_value(lab, f"red-till.{number}")
        value = str(lab.value_file(f"red-till.{number}"))
        _run_as(lab, "red", "secret", "rotate", "red-till", value, "--detach")
        if number == 2:
            lab.wait_until("red's command has run once", loot.exists, NODES[0])
    lab.wait_until("red's command runs again", again.exists, NODES[0])
    _run_as(lab, "red", "service", "rm", "till")
    _create_secret(lab, "blue", "blue-till")
    till = ("service", "create", "till", *_labelled("blue"), *_HERE)
    wanted = (*till, "--secret", "source=blue-till,target=key")
    refused = _attempt_as(lab, "blue", *wanted)
    lab.narrator.observe("the name stays reserved for red", seen=refused.code != 0)
    _run_as(lab, "red", "service", "names", "--give-up", "till")
    _run_as(lab, "blue", *wanted)
    lab.narrator.say(f"Red's command was started for each change. {_LEFT_S:g} s later:")
    pause(_LEFT_S)
    stolen = loot.read_text()
    own, others = (lab.value_file(name).read_text() for name in ("red-till.2", "blue-till"))
    lab.narrator.observe("red's commands did not read blue's secret", seen=others not in stolen)
    lab.narrator.observe("control: earlier, they read red's own secret", seen=own in stolen)


def _revoke_access(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_isolation)
        return
    make_value(lab, "lent")
    file = str(lab.value_file("lent"))
    lab.shell.run("strongroom", "secret", "create", "lent", file, *_labelled("red"))
    _create_service(lab, "red", "web", "--secret", "lent")
    give = ("strongroom", "secret", "label", "lent", "--label-add", "team=blue")
    refused = lab.shell.attempt(*give)
    lab.narrator.observe(
        "the label change is refused, and names the service that uses the secret",
        seen=refused.code != 0 and "web" in refused.said,
    )
    lab.shell.run("strongroom", "service", "update", "web", "--secret-rm", "lent")
    lab.shell.run(*give)
    make_value(lab, "lent.2")
    _run_as(lab, "blue", "secret", "rotate", "lent", str(lab.value_file("lent.2")))
    files = lab.layout.run_dir(NODES[0]) / "secrets" / "web"
    lab.narrator.observe(
        "red's service no longer has the secret", seen=not (files / "lent").exists()
    )
    again = _attempt_as(lab, "red", "service", "update", "web", "--secret", "lent")
    lab.narrator.observe("red may no longer refer to the secret", seen=again.code != 0)


def _hang_health_checks(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_isolation)
        return
    sleep = ("--health-cmd", "/bin/sleep", "--health-cmd", "300", "--health-timeout", "300s")
    for number in range(_SLOW):
        with lab.narrator.briefly() if number else nullcontext():
            _create_service(lab, "red", f"slow{number}", *sleep, "--detach")
    lab.narrator.say(
        f"Red has {_SLOW} services like this one. Blue adds a health check and rotates its secret."
    )
    _run_as(lab, "blue", "service", "update", "pay", "--health-cmd", "/bin/true")
    make_value(lab, "blue-db.2")
    new = str(lab.value_file("blue-db.2"))
    done = _attempt_as(lab, "blue", "secret", "rotate", "blue-db", new)
    lab.narrator.observe("blue's rotation has finished", seen=done.code == 0)
    lab.narrator.observe(
        "blue's health check ran and passed", seen=_health(lab, "pay") == "healthy"
    )
    lab.narrator.observe(
        "control: red's health checks have not finished",
        seen=_health(lab, "slow0") == "unknown",
    )


def _confine_secret(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_isolation)
        return
    server, laptop = NODES[0], NODES[1]
    lab.narrator.say(f"{server} is a production server, and {laptop} is a developer's laptop.")
    lab.shell.run("strongroom", "node", "update", server, "--label-add", "env=prod")
    _create_secret(lab, "blue", "staging-db")
    _create_secret(lab, "blue", "prod-db", "--confine", "node.labels.env==prod")
    everywhere = (*_labelled("blue"), "--global", "--secret")
    _run_as(lab, "blue", "service", "create", "staging", *everywhere, "staging-db")
    _run_as(lab, "blue", "service", "create", "ledger", *everywhere, "prod-db")
    lab.narrator.say("A developer of blue wants to debug on the laptop, with the real password.")
    on_laptop = ("--constraint", f"node.name=={laptop}", "--detach")
    debug = ("service", "create", "debug", *_labelled("blue"), "--secret", "prod-db")
    _run_as(lab, "blue", *debug, *on_laptop)
    waiting = _attempt_as(lab, "blue", "service", "ps", "debug")
    lab.narrator.observe("the task waits, and says why", seen="confined" in waiting.stdout)
    lab.narrator.observe(
        "the production secret is on", seen=_nodes_with(lab, "prod-db"), expected=[server]
    )
    lab.narrator.observe(
        "control: the secret that is not confined is on",
        seen=_nodes_with(lab, "staging-db"),
        expected=[server, laptop],
    )
    lab.narrator.say("An admin also reserves the laptop for blue, which keeps red's commands off.")
    lab.shell.run("strongroom", "node", "update", laptop, "--reserve", "team=blue")
    _run_as(lab, "red", "service", "create", "guest", *_labelled("red"), *on_laptop)
    waiting = _attempt_as(lab, "red", "service", "ps", "guest")
    lab.narrator.observe("red's task waits, and says why", seen="reserved" in waiting.stdout)
    _run_as(lab, "red", "service", "rm", "guest")
    _run_as(lab, "blue", "service", "rm", "staging", "ledger", "debug")


def _nodes_with(lab: Lab, secret: str) -> list[str]:
    """Return the nodes on which any service has a file with the secret's value."""
    value = lab.value_file(secret).read_bytes()
    found = {node: (lab.layout.run_dir(node) / "secrets").glob(f"*/{secret}") for node in NODES}
    return [node for node, files in found.items() if any(f.read_bytes() == value for f in files)]


def _flood_manager(lab: Lab) -> None:
    crowd = (LAB_PYTHON, "-m", "strongroom.lab.probes.crowd", "red")
    with lab.shell.run_in_background(*crowd, str(_CROWD), "hold") as holding:
        assert holding.popen.stdout is not None
        # A second probe could come too late: the manager ends an unfinished request after 15 s.
        report = holding.popen.stdout.readline()
        lab.narrator.output(report)
        held = re.match(r"red holds (\d+) of", report)
        refused = held is not None and 0 < int(held[1]) < _CROWD
        lab.narrator.observe("control: red has reached its connection limit", seen=refused)
        served = lab.shell.attempt("strongroom", "operator", "rm", "red")
        lab.narrator.observe("the admin can still connect, and removes red", seen=served.code == 0)
    gone = _attempt_as(lab, "red", "secret", "ls", "-q")
    lab.narrator.observe("red's certificate no longer works", seen=gone.code != 0)


def _shared_directory(lab: Lab) -> Path:
    """Return a directory in which every uid may write."""
    return lab.layout.runtime / "drop"


def _attempt_as(lab: Lab, team: str, *words: str) -> Done:
    """Run a `strongroom` command as the operator of `team`, without raising if it fails."""
    return lab.shell.attempt("strongroom", *words, "--context", team)


def _run_as(lab: Lab, team: str, *words: str) -> None:
    lab.shell.run("strongroom", *words, "--context", team)


def _labelled(team: str) -> tuple[str, str]:
    return "--label", f"team={team}"


def _create_secret(lab: Lab, team: str, name: str, *words: str) -> None:
    make_value(lab, name)
    file = str(lab.value_file(name))
    _run_as(lab, team, "secret", "create", name, file, *_labelled(team), *words)


def _create_service(lab: Lab, team: str, name: str, *words: str) -> None:
    _run_as(lab, team, "service", "create", name, *_labelled(team), *_HERE, *words)


def _health(lab: Lab, service: str) -> str:
    tasks = lab.shell.ask("strongroom", "service", "ps", service)
    return str(tasks[0]["health"]) if tasks else ""


FOUND = Step(
    "Two teams, one node",
    """Red and blue each have an operator with the role deployer, who manages the objects that have
    their team's label. Their services may share a node.""",
    _create_teams,
    _INVOLVED,
    expected="Red's operator cannot even see blue's service.",
)
CHOOSE_ACCOUNT = Step(
    "Red tries to choose its uid",
    """A health check runs on the node with its service's uid. If red could choose that uid, it
    could read the files of any account on the node.""",
    _choose_account,
    _INVOLVED,
    promises_isolation=True,
    expected="""Red may not run its service as an existing account, whose files its health check
    could then read. Only an admin can allow that.""",
)
LEAVE_BEHIND = Step(
    "Red leaves commands running",
    """An on-change command can take a while. Red removes its service while such commands are still
    running, and blue creates a service with the same name.""",
    _leave_commands_running,
    _INVOLVED,
    expected="""The name stays reserved until red gives it up. Even then, red's old commands cannot
    read blue's secret.""",
)
TAKE_BACK = Step(
    "Red loses access to a secret",
    """Labels decide who may refer to a secret. When the labels change, the cluster also checks the
    services that already refer to it.""",
    _revoke_access,
    _INVOLVED,
    expected="""A secret cannot move to blue's team while red's service uses it. Once it has moved,
    red cannot attach it again.""",
)
BE_SLOW = Step(
    "Red tries to slow down blue",
    """A rotation waits until the service's health check passes. Red tries to delay blue's rotation
    by creating many services whose health checks hang.""",
    _hang_health_checks,
    _INVOLVED,
    expected="Blue's rotation finishes while red's health checks still hang.",
)
KEEP_OFF = Step(
    "A production secret stays off a developer's node",
    """Whoever may use a secret chooses the nodes of their services, and root on a node reads its
    files. So blue confines its production password to production nodes.""",
    _confine_secret,
    _INVOLVED,
    expected="""A service that asks for the password on a developer's laptop waits, and the laptop
    never receives it.""",
)
CROWD = Step(
    "Red floods the manager",
    """Red opens many connections and sends half a request on each. If that could exhaust the
    manager, no admin could connect to remove red.""",
    _flood_manager,
    ("m1",),
)
