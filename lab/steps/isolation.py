"""The tour steps in which attackers try to read the secret of the service `red`.

The first attacker is another service on the same node. The second has stolen the private key of a
different node. Each attack is also run where it should succeed, to prove that the attack works.
"""

from dataclasses import dataclass

from strongroom.lab.machine.layout import LAB_PYTHON, MANAGERS, NODES, PYTHON
from strongroom.lab.runtime.stage import BLUE, RED, TWITTER, Idea, Lab, Question, Service, Step


@dataclass(frozen=True, slots=True)
class Control:
    """A control experiment: a blocked attack is repeated by a user who should succeed.

    This proves that the attack itself works. `who` names that user in the output.
    """

    who: str
    prefix: tuple[str, ...]
    """The command that wraps the attack, such as `setpriv` with the victim's uid."""
    words: tuple[str, ...] = ()
    """The arguments for `attacker.py`. If empty, the original attack's arguments are used."""


ROOT = Control("root", ())
_USER_IS_REFUSED = "outside the sandbox, blue's user cannot read red's file"
_GETS_OWN = "node2's certificate gets twitter's secret"
_GETS_NO_OTHER = "node2's certificate does not get red's secret (403)"


def _attack_neighbours(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown("isolation between blue and red", lab.capabilities.why_no_isolation)
        with lab.narrator.highlight():
            lab.narrator.say(
                "Here both run as you. With root, each gets a uid and a mount of its own."
            )
        return
    _show_file_protection(lab)
    try_neighbour(lab, BLUE, RED)
    with lab.narrator.briefly():
        try_neighbour(lab, RED, BLUE)


def _show_file_protection(lab: Lab) -> None:
    """Show that the service `blue` cannot read the secret file of the service `red`.

    The read is tried both inside and outside the sandbox of `blue`. It uses `wc`, so the secret
    value is never printed.
    """
    read = ("wc", "-c", str(lab.mount_of(RED) / RED.target))
    with lab.narrator.highlight():
        inside = lab.shell.attempt(*lab.exec_words(BLUE, *read))
        lab.narrator.say("Outside the sandbox, as blue's user, and then as red's (the control):")
        outside = lab.shell.attempt(*as_uid_of(BLUE), "--", *read)
        owner = lab.shell.attempt(*as_uid_of(RED), "--", *read)
    lab.narrator.observe("blue's sandbox hides red's file", seen=inside.code == 1)
    lab.narrator.observe(_USER_IS_REFUSED, seen=outside.code == 1)
    lab.narrator.observe("control: red's user reads red's file", seen=owner.code == 0)


def try_neighbour(lab: Lab, attacker: Service, victim: Service) -> None:
    """Check that `attacker` cannot read the secret of `victim`, a service on the same node.

    It tries four ways: the secret's file, /proc, a debugger, and the victim's socket.
    """
    mount = lab.mount_of(victim) / victim.target
    pid = lab.program_pid(victim)
    socket = _workload_socket(lab, victim)
    root = f"/proc/{pid}/root/run/secrets/{victim.target}"
    own = Control(victim.name, as_uid_of(victim))
    attempt(lab, attacker, "by file", ["file", str(mount)], own)
    attempt(lab, attacker, "through /proc", ["file", root], own)
    attempt(lab, attacker, "with a debugger (ptrace)", ["trace", str(pid)], ROOT)
    way = f"over {victim.name}'s socket"
    attempt(lab, attacker, way, ["socket", socket, victim.target], own)
    lab.narrator.look_at(
        f"""who runs the controls: {victim.name}'s own uid, or root for the debugger. Root on a node
        can read everything that is mounted there, and Strongroom does not claim to prevent
        that."""
    )


def as_uid_of(service: Service) -> tuple[str, ...]:
    """Return the prefix that runs a command with a service's uid, outside its sandbox."""
    return ("setpriv", f"--reuid={service.uid}", f"--regid={service.uid}", "--clear-groups")


def attempt(lab: Lab, attacker: Service, way: str, words: list[str], control: Control) -> None:
    """Check that an attack fails in the sandbox of `attacker`, but works with enough rights.

    `words` are the arguments for `attacker.py`. `way` describes the attack in the output, as in
    "through /proc". `control` names the user who has enough rights, and who repeats the attack
    outside the sandbox.
    """
    program = [PYTHON, "-I", lab.app("attacker.py")]
    done = lab.shell.attempt(*lab.exec_words(attacker, *program, *words))
    is_blocked = done.code == 1 and done.stdout.startswith("kept out")
    lab.narrator.observe(f"{attacker.name} is kept out {way}", seen=is_blocked)
    allowed = lab.shell.attempt(*control.prefix, *program, *(control.words or words))
    check = f"control: {control.who}, outside {attacker.name}'s sandbox, gets in {way}"
    lab.narrator.observe(check, seen=allowed.stdout.startswith("got in"))


def _workload_socket(lab: Lab, service: Service) -> str:
    directory = lab.layout.run_dir(service.node)
    found = [path for path in directory.rglob("*.sock") if service.name in path.parts]
    return str(found[0]) if found else str(directory / "workload" / service.name / "workload.sock")


def _try_with_stolen_certificate(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(
            "a stolen certificate of another node", lab.capabilities.why_no_delivery
        )
        return
    probe = [LAB_PYTHON, "-m", "strongroom.lab.probes.stolen_certificate"]
    stolen = str(lab.layout.node_data("node2"))
    ask = ["issue", RED.name, RED.secret]
    with lab.narrator.highlight():
        own = lab.shell.attempt(*probe, stolen, "issue", TWITTER.name, TWITTER.secret)
        thief = lab.shell.attempt(*probe, stolen, *ask)
    lab.narrator.observe(_GETS_OWN, seen=own.code == 0)
    refused = thief.code == 1 and ": 403 " in thief.stdout
    lab.narrator.observe(_GETS_NO_OTHER, seen=refused)
    owner = lab.shell.attempt(*probe, str(lab.layout.node_data("node1")), *ask)
    lab.narrator.observe("control: node1's certificate gets red's secret", seen=owner.code == 0)


NEIGHBOUR = Step(
    "Two services share a node",
    """An attacker runs code in blue's sandbox, and tries four ways to red's secret. You see
    the first; `--verbose` also shows the others, such as a debugger.""",
    _attack_neighbours,
    (*MANAGERS, *NODES, "red", "blue"),
    question=Question(
        "Can blue read red's file?",
        choices=("yes", "only with a debugger", "no"),
        answer="no",
        evidence=(
            _USER_IS_REFUSED,
            "blue is kept out by file",
            "blue is kept out with a debugger (ptrace)",
        ),
        explanation="""Each service has its own tmpfs and its own user. But root on a node can read
        every secret that is on that node.""",
        ideas=(Idea.MEMORY,),
        can_be_shown=lambda lab: not lab.capabilities.why_no_isolation,
    ),
    promises_isolation=True,
)
STOLEN_KEY = Step(
    "Steal a node's key",
    """A node proves who it is with its key and certificate. A thief copies those of node2, where
    twitter runs, and asks a manager for secrets.""",
    _try_with_stolen_certificate,
    (*MANAGERS, *NODES),
    question=Question(
        "What does the thief get?",
        choices=("nothing", "only twitter's secret", "every secret"),
        answer="only twitter's secret",
        evidence=(_GETS_OWN, _GETS_NO_OTHER),
        explanation="""To a manager, the thief is node2, and gets only what node2 gets. So after a
        theft you evict that node and replace its secrets. The others are safe.""",
        ideas=(Idea.IDENTITY, Idea.LEAST_PRIVILEGE),
    ),
)
