"""The tour step that kills the leader, and shows that secrets can still be read and rotated."""

import threading
import time
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Self

from strongroom.lab.machine.layout import MANAGERS, NODES
from strongroom.lab.machine.processes import children_of, identity_of
from strongroom.lab.runtime.stage import BLUE, RED, Idea, Lab, Question, Service, Step
from strongroom.lab.runtime.storage import NEEDS_THREE_MANAGERS
from strongroom.lab.steps.placing import make_value

_PERIOD_S = 0.01
STILL_READS = "red reads its secret as before"
_STILL_ROTATES = "a rotation reached blue without the old leader"


class FileWatch:
    """Watches the secret file of `service`, and records when its content equals `wanted`.

    A thread polls the file during the `with` block. The time is stored in `seen_at`.
    """

    def __init__(self, lab: Lab, service: Service, wanted: bytes) -> None:
        self.seen_at: float | None = None
        """The monotonic time at which the watched file first had the expected value, or None."""
        self._path: Path | None = None
        if service.node in lab.processes:
            root = Path(f"/proc/{lab.processes[service.node].popen.pid}/root")
            self._path = root / str(lab.mount_of(service) / service.target).lstrip("/")
        self._wanted = wanted
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._poll, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self,
        _kind: type[BaseException] | None,
        _error: BaseException | None,
        _traceback: TracebackType | None,
    ) -> None:
        self._stopped.set()
        self._thread.join()

    def _poll(self) -> None:
        while self._path is not None and not self._stopped.wait(_PERIOD_S):
            with suppress(OSError):
                if self._path.read_bytes() == self._wanted:
                    self.seen_at = time.monotonic()
                    return


def _run(lab: Lab) -> None:
    if lab.storage.engine == "sqlite":
        lab.narrator.not_shown("another manager takes over from the leader", NEEDS_THREE_MANAGERS)
        return
    leader = str(lab.status()["leader"])
    pid = lab.processes[leader].popen.pid
    new = f"{BLUE.secret}.2"
    make_value(lab, new)
    members = [(child, identity_of(child)) for child in children_of(pid)]
    _show_leader(lab)
    lab.narrator.say(f"Killing the manager {leader} also kills its etcd member.")
    killed_at = time.monotonic()
    kill_manager(lab, leader)
    show_red_reads(lab)
    _rotate(lab, new, killed_at)
    gone = all(_is_gone(child, identity) for child, identity in members)
    lab.narrator.observe(
        "the old leader's database process died with it", seen=bool(members) and gone
    )

    def noticed() -> bool:
        return leader in lab.managers_in_state("down or locked")

    lab.wait_until("the other managers notice that the leader is down", noticed)
    _show_leader(lab)
    lab.shell.run("strongroom", "status")
    down = lab.managers_in_state("down or locked")
    lab.narrator.observe("managers that are down", seen=down, expected=[leader])
    lab.narrator.observe("another manager is the leader", seen=lab.status()["leader"] != leader)


def _show_leader(lab: Lab) -> None:
    with lab.narrator.highlight():
        lab.shell.grep("^leader", "strongroom", "status")


def kill_manager(lab: Lab, name: str) -> None:
    """Kill a manager with SIGKILL to simulate a power cut, and print the `kill` command."""
    with lab.narrator.highlight():
        lab.narrator.command(["kill", "-9", str(lab.processes[name].popen.pid)], f"  # {name}")
    lab.processes.kill(name)


def show_red_reads(lab: Lab) -> None:
    """Show that the service `red` can still read the original value of its secret."""
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown("secrets stay readable", lab.capabilities.why_no_delivery)
        return
    with lab.narrator.highlight():
        lab.shell.run(*lab.exec_words(RED, "wc", "-c", lab.secret_path(RED)))
    stored = lab.digest_of(lab.value_file(RED.secret))
    readable = lab.digest_in_place(RED) == stored
    lab.narrator.observe(STILL_READS, seen=readable)


def _rotate(lab: Lab, new: str, killed_at: float) -> None:
    watch = FileWatch(lab, BLUE, lab.value_file(new).read_bytes())
    with watch, lab.narrator.highlight():
        lab.shell.run("strongroom", "secret", "rotate", BLUE.secret, str(lab.value_file(new)))
    took_s = time.monotonic() - killed_at
    with lab.narrator.highlight():
        lab.narrator.say(f"Time from the kill until the rotation finished: {took_s:.2f} s.")
    if lab.capabilities.why_no_delivery:
        lab.narrator.observe("a rotation is stored", seen=True)
        return
    if watch.seen_at is not None:
        file_s = watch.seen_at - killed_at
        lab.narrator.say(f"Blue's file held the new value {file_s:.2f} s after the kill.")
    in_place = lab.digest_in_place(BLUE) == lab.digest_of(lab.value_file(new))
    lab.narrator.observe(_STILL_ROTATES, seen=in_place)
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(
            "a signal tells blue of the change", lab.capabilities.why_no_isolation
        )
        return
    blue = lab.processes[BLUE.name]
    lab.wait_until("blue has the signal", lambda: "blue: it changed" in blue.last_lines(), "blue")
    lab.narrator.output("\n".join(blue.last_lines()))
    lab.narrator.observe("a signal told blue of the change, and it read the new value", seen=True)


def _is_gone(pid: int, identity: str) -> bool:
    # An ended child whose parent is gone waits for process 1, which may take its time.
    return identity_of(pid) != identity or _state(pid) == "Z"


def _state(pid: int) -> str:
    try:
        with open(f"/proc/{pid}/stat") as stat:  # noqa: PTH123  # /proc
            return stat.read().rpartition(")")[2].split()[0]
    except OSError:
        return ""


STEP = Step(
    "Kill the leader",
    "Every change goes through the leading manager. Now it dies, as in a power cut.",
    _run,
    (*MANAGERS, *NODES, "blue"),
    question=Question(
        "What still works without it?",
        choices=("nothing", "only reading secrets", "reading and rotating"),
        answer="reading and rotating",
        evidence=(STILL_READS, _STILL_ROTATES),
        explanation="""Two of three managers are a majority, so they elect a new leader and accept
        changes. Services read local files, without a manager.""",
        ideas=(Idea.RAFT,),
        can_be_shown=lambda lab: len(lab.managers) > 1 and not lab.capabilities.why_no_delivery,
    ),
)
