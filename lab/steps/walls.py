"""The scenario `hostile-app`: an attacker controls the service `blue`.

The attacker tries to read another service's secret, to escape from the sandbox, and to call a
manager's API.
"""

from strongroom.lab.machine.layout import MANAGERS, NODES, PYTHON
from strongroom.lab.runtime.stage import BLUE, RED, Lab, Step
from strongroom.lab.steps.isolation import ROOT, Control, as_uid_of, attempt, try_neighbour

_INVOLVED = (*NODES, "red", "blue")


def _attack_red(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown("blue cannot read red's secret", lab.capabilities.why_no_isolation)
    else:
        try_neighbour(lab, BLUE, RED)


def _try_to_leave_sandbox(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown("blue cannot leave its sandbox", lab.capabilities.why_no_isolation)
        return
    # Outside there is no /run/secrets: the control takes the mount that blue's is a copy of, in a
    # mount namespace of its own, so that nothing outlives it.
    mount = ("remount", str(lab.mount_of(BLUE)))
    root_apart = Control("root", ("unshare", "--mount"), mount)
    attempt(lab, BLUE, "by a remount", ["remount", "/run/secrets"], root_apart)
    attempt(lab, BLUE, "by a namespace of its own", ["namespace"], ROOT)
    red = Control("red", as_uid_of(RED))
    attempt(lab, BLUE, "with a signal to red", ["kill", str(lab.program_pid(RED))], red)
    socket = str(lab.layout.run_dir(BLUE.node) / "control.sock")
    attempt(lab, BLUE, "over the agent's control socket", ["connect", socket], ROOT)


def _ask_manager(lab: Lab) -> None:
    address = lab.layout.address(lab.managers[0], 3).split(":")
    attack = [PYTHON, "-I", lab.app("attacker.py"), "manager", *address]
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown("blue asks a manager", lab.capabilities.why_no_delivery)
        return
    done = lab.shell.attempt(*lab.exec_words(BLUE, *attack))
    lab.narrator.observe("the manager refuses blue's connection", seen="kept out" in done.stdout)
    control = lab.shell.attempt("strongroom", "secret", "ls", "-q")
    lab.narrator.observe(
        "control: the manager responds to an operator", seen=RED.secret in control.stdout
    )


def _read_own_secret(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown("blue has its own secret", lab.capabilities.why_no_delivery)
        return
    attack = [PYTHON, "-I", lab.app("attacker.py"), "file", lab.secret_path(BLUE)]
    done = lab.shell.attempt(*lab.exec_words(BLUE, *attack))
    lab.narrator.observe(
        "the attacker can read blue's own secret", seen=done.stdout.startswith("got in")
    )
    lab.narrator.say(
        """No secrets manager can prevent that: an application that may read a secret can leak it.
        What you can do is detect the leak quickly and rotate the secret, which takes one
        command."""
    )
    lab.shell.run("strongroom", "service", "ps", BLUE.name)


TRY_RED = Step(
    "Blue attacks red",
    """An attacker runs code as blue: with blue's uid, inside blue's namespaces, on the node where
    red also runs. Each attack is repeated by an authorised user (the control), to prove that it
    would otherwise succeed.""",
    _attack_red,
    _INVOLVED,
    promises_isolation=True,
    expected="""On a real node, blue cannot get red's secret, because each service has its own user,
    tmpfs and namespaces.""",
)
TRY_WALLS = Step(
    "Blue tries to leave its sandbox",
    """Blue tries to make its mount writable, which would let it plant files. It tries to create a
    namespace, in which it would be root. It also tries to signal red, and to reach the agent's
    control socket, which has information about other services.""",
    _try_to_leave_sandbox,
    _INVOLVED,
    promises_isolation=True,
    expected="""On a real node, blue cannot make its mount writable, create a namespace, signal red,
    or reach the agent's control socket.""",
)
ASK_MANAGER = Step(
    "Blue asks a manager",
    """The network is open, so blue can reach a manager's API like any process on this machine. Blue
    has no certificate, so the manager closes the connection before it reads a request.""",
    _ask_manager,
    (*MANAGERS, *_INVOLVED),
    expected="The manager refuses blue's connection, but responds to an operator.",
)
SHOW_OWN = Step(
    "What blue does get",
    "Blue can read its own secret, as intended.",
    _read_own_secret,
    _INVOLVED,
    expected="""The attacker gets blue's secret. No secrets manager can prevent that, so rotate the
    secret.""",
)
