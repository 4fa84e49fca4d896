"""The step that shows a service's secret files, and the tmpfs that holds them."""

from strongroom.lab.machine.capabilities import Means
from strongroom.lab.machine.layout import MANAGERS, NODES, PYTHON
from strongroom.lab.runtime.stage import RED, SERVICES, Idea, Lab, Question, Step


def _run(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown("secrets as files in memory", lab.capabilities.why_no_delivery)
        return
    for service in SERVICES:
        seen, stored = lab.digest_in_place(service), lab.digest_of(lab.value_file(service.secret))
        check = f"{service.name} reads exactly what was stored"
        lab.narrator.observe(check, seen=bool(seen) and seen == stored)
    if lab.capabilities.means is Means.SHARED:
        _show_shared_directory(lab)
    else:
        _show_mount(lab)
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown("files under uids of their own", lab.capabilities.why_no_isolation)
        return
    _show_file(lab)
    _show_socket(lab)


def _show_shared_directory(lab: Lab) -> None:
    with lab.narrator.highlight():
        done = lab.shell.run("findmnt", "-o", "FSTYPE", "--target", lab.secret_path(RED))
        lab.narrator.say("This tmpfs is shared, and the kernel may swap it to a disk.")
    lab.narrator.observe("the file system is", seen=done.stdout.split()[-1], expected="tmpfs")
    lab.narrator.not_shown(
        "a mount of its own, with protecting options", lab.capabilities.why_no_isolation
    )


def _show_mount(lab: Lab) -> None:
    place = lab.secrets_directory(RED)
    with lab.narrator.highlight():
        done = lab.shell.run(*lab.exec_words(RED, "findmnt", "-o", "FSTYPE,OPTIONS", place))
    kind, _, options = done.stdout.splitlines()[-1].partition(" ")
    found = set(options.strip().split(","))
    lab.narrator.look_at(
        "tmpfs means that the files are in memory. noswap means that they are never written to "
        "swap."
    )
    lab.narrator.observe("the file system is", seen=kind, expected="tmpfs")
    wanted = {"nosuid", "nodev", "noexec"}
    if lab.capabilities.means is Means.KERNEL:
        # A service gets a read-only view; the agent's own one is somewhere else.
        wanted |= {"ro"}
    lab.narrator.observe("the files are protected: none can run as a program", seen=wanted <= found)
    if "noswap" in found:
        lab.narrator.observe("the kernel keeps the files out of swap", seen=True)
    else:
        with lab.narrator.highlight():
            lab.narrator.say(
                "This tmpfs lacks noswap, so it can be swapped out. The agent reports that as "
                "weak, and with swap on accepts it only with --allow-swap."
            )


def _show_file(lab: Lab) -> None:
    path = lab.secret_path(RED)
    with lab.narrator.highlight():
        lab.shell.run(*lab.exec_words(RED, "ls", "-lL", "/run/secrets"))
    words = lab.exec_words(RED, "stat", "-L", "-c", "%a %u %g", path)
    seen = lab.shell.run(*words).stdout.strip()
    lab.narrator.observe(
        "the file is read-only, and belongs to red alone", seen=seen == f"440 {RED.uid} {RED.uid}"
    )
    status = lab.shell.run(
        *lab.exec_words(RED, "grep", "-E", "^(Cap|NoNew|Uid)", "/proc/self/status")
    )
    lab.narrator.look_at(
        "the process has no capabilities (all zeros), and cannot gain any (NoNewPrivs 1)."
    )
    capable = [line for line in status.stdout.splitlines() if line.startswith("Cap")]
    none_left = bool(capable) and all(int(line.split()[1], 16) == 0 for line in capable)
    lab.narrator.observe("red has none of root's powers", seen=none_left)


def _show_socket(lab: Lab) -> None:
    lab.narrator.say(
        "Programs that do not want files can get the same secrets from the service's own socket:"
    )
    agent = [PYTHON, "-I", str(lab.layout.agent_program)]
    done = lab.shell.run(*lab.exec_words(RED, *agent, "ls"))
    listed = RED.secret in done.stdout and "blue" not in done.stdout
    lab.narrator.observe("red's socket lists red's secret and no other", seen=listed)


STEP = Step(
    "The files, as the service sees them",
    "The agent gives each service its secrets as ordinary files, and over a socket.",
    _run,
    (*MANAGERS, *NODES, "red"),
    question=Question(
        "Where does node1 keep red's file?",
        choices=("in memory", "on its disk", "on a network drive"),
        answer="in memory",
        evidence=("the file system is",),
        explanation="""A tmpfs is a file system in memory. Its files are gone when the node is
        switched off, and the agent fetches them again when it starts.""",
        ideas=(Idea.MEMORY,),
    ),
)
