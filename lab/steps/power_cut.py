"""The scenario `locked`: all managers restart locked, and a stolen disk proves useless."""

import shutil
from pathlib import Path

from strongroom.lab.machine import ports
from strongroom.lab.machine.layout import HOST, LAB_PYTHON, MANAGERS, NODES
from strongroom.lab.runtime.stage import BLUE, RED, SERVICES, TWITTER, Lab, Step
from strongroom.lab.runtime.storage import NEEDS_THREE_MANAGERS
from strongroom.lab.steps.disk import search_disks
from strongroom.lab.steps.placing import make_value
from strongroom.lab.steps.unlocking import missing, show_all_ready, start_locked, unlock_words

_EXIT_UNAVAILABLE = 5
_THIEF = "thief"
_THIEFS_PORT = 6
"""The port offset for the manager that the thief starts from a stolen disk.

The offset is relative to the lab's first port. The manager also uses the next two ports.
"""


def _cut_power(lab: Lab) -> None:
    pids = [str(lab.processes[name].popen.pid) for name in lab.managers]
    lab.narrator.command(["kill", "-9", *pids])
    for name in lab.managers:
        lab.processes.kill(name)
    done = lab.shell.attempt("strongroom", "secret", "ls")
    check = "no manager responds, so the command exits with"
    lab.narrator.observe(check, seen=done.code, expected=_EXIT_UNAVAILABLE)
    if lab.capabilities.why_no_delivery:
        return
    reads = [
        lab.digest_in_place(service) == lab.digest_of(_value(lab, service.secret))
        for service in SERVICES
    ]
    lab.narrator.observe("services that read their secrets as before", seen=sum(reads), expected=3)


def _value(lab: Lab, name: str) -> Path:
    return lab.value_file(name)


def _start_locked(lab: Lab) -> None:
    start_locked(lab, missing(lab))
    done = lab.shell.attempt("strongroom", "secret", "ls")
    check = "still no manager responds, so the command exits with"
    lab.narrator.observe(check, seen=done.code, expected=_EXIT_UNAVAILABLE)
    open_ports = sorted(set(ports.listening(lab.layout.ports)) - {lab.layout.third_party_port})
    lab.narrator.observe("ports on which a locked manager listens", seen=open_ports, expected=[])


def _steal_disk(lab: Lab) -> None:
    loot = lab.layout.state / "scratch" / _THIEF
    lab.narrator.command(["cp", "-a", str(lab.layout.manager_data(MANAGERS[0])), str(loot)])
    shutil.copytree(lab.layout.manager_data(MANAGERS[0]), loot)
    lab.shell.run("ls", "-l", str(loot))
    search_disks(
        lab,
        [lab.value_file(service.secret) for service in (RED, BLUE, TWITTER)],
        loot,
        control=False,
    )
    lab.narrator.say("The thief starts a manager on the copy.")
    command = _thiefs_command(lab, loot)
    lab.narrator.command(command, " &")
    lab.processes.start(_THIEF, command)
    lab.wait_for_admin(_THIEF)
    socket = ["--admin-socket", str(lab.layout.admin_socket(_THIEF))]
    state = lab.shell.ask("strongroom", "status", *socket)["state"]
    lab.narrator.observe("the thief's manager is", seen=state, expected="locked")
    key = str(lab.value_file("another-clusters-key"))
    lab.shell.run(LAB_PYTHON, "-m", "strongroom.lab.probes.other_unlock_key", key)
    done = lab.shell.attempt("strongroom", "unlock", *socket, "--unlock-key-file", key)
    lab.narrator.observe("another unlock key is refused", seen=done.code != 0)
    state = lab.shell.ask("strongroom", "status", *socket)["state"]
    lab.narrator.observe("the thief's manager is still", seen=state, expected="locked")
    lab.processes.kill(_THIEF)
    shutil.rmtree(loot)


def _thiefs_command(lab: Lab, loot: Path) -> list[str]:
    first = lab.layout.first_port + _THIEFS_PORT
    return [
        *("strongroom", "manager", "run", "--name", MANAGERS[0], "--advertise", HOST),
        *("--data-dir", str(loot), "--run-dir", str(lab.layout.run_dir(_THIEF))),
        *("--api-listen", f"{HOST}:{first}", "--join-listen", f"{HOST}:{first + 1}"),
        *("--peer-listen", f"{HOST}:{first + 2}", *lab.storage.manager_flags),
    ]


def _unlock(lab: Lab) -> None:
    key = lab.layout.unlock_key
    first, *others = lab.managers
    check = "one unlocked manager of three is not a majority, so it is not ready"
    if others:
        lab.shell.run(*unlock_words(lab, first), "--detach", stdin=key)
        socket = ["--admin-socket", str(lab.layout.admin_socket(first))]
        lab.shell.run("strongroom", "status", *socket)
        ready = lab.shell.ask("strongroom", "status", *socket)["ready"]
        lab.narrator.observe(check, seen=not ready)
    else:
        lab.narrator.not_shown(check, NEEDS_THREE_MANAGERS)
    for name in others or [first]:
        lab.shell.run(*unlock_words(lab, name), stdin=key)
    show_all_ready(lab)
    if lab.capabilities.why_no_delivery:
        return
    make_value(lab, f"{RED.secret}.2")
    new = lab.value_file(f"{RED.secret}.2")
    lab.shell.run("strongroom", "secret", "rotate", RED.secret, str(new))
    in_place = lab.digest_in_place(RED) == lab.digest_of(new)
    lab.narrator.observe(
        "the nodes reconnected automatically, and receive a rotation", seen=in_place
    )


CUT_POWER = Step(
    "Cut the power",
    "Every manager stops at once. The services keep their files, which are in the nodes' memory.",
    _cut_power,
    (*MANAGERS, *NODES),
)
START_LOCKED = Step(
    "The managers restart locked",
    """The data on disk cannot be decrypted without the unlock key. A locked manager serves only its
    admin socket, which cannot be reached over the network.""",
    _start_locked,
    MANAGERS,
)
STEAL_DISK = Step(
    "What a stolen disk reveals",
    """The thief has a manager's whole data directory (the store, the log and the seal file) and
    unlimited time. That is useless only if no unlock key was ever written to the same disk: even a
    deleted file stays readable there.""",
    _steal_disk,
    (*MANAGERS, _THIEF),
)
UNLOCK = Step(
    "Unlock through standard input",
    """The operator passes the unlock key on standard input. It is never an argument, because every
    user on a machine can read a command line. Each manager is unlocked separately.""",
    _unlock,
    (*MANAGERS, *NODES, "red"),
    expected="""One unlocked manager of three is not ready. With the second, a majority can serve
    again.""",
)
