"""The scenario `failover`: two leading managers are killed in turn, and then restarted.

The first leader is killed while secrets are being rotated.
"""

import re
import time

from strongroom.cluster.client.output import ExitCode
from strongroom.lab.machine.layout import MANAGERS, NODES
from strongroom.lab.machine.processes import pause
from strongroom.lab.runtime.stage import BLUE, RED, SERVICES, Lab, Step
from strongroom.lab.steps.placing import make_value
from strongroom.lab.steps.unlocking import missing, show_all_ready, start_locked, unlock_words
from strongroom.lab.terminal.shell import Running

_ROTATIONS = 8
_KILL_AFTER = 2
_NEXT = f"{RED.secret}.2"


def _rotate_and_kill(lab: Lab) -> None:
    leader = str(lab.status()["leader"])
    pid = lab.processes[leader].popen.pid
    files = [f"{BLUE.secret}.{number}" for number in range(2, 2 + _ROTATIONS)]
    for file in files:
        make_value(lab, file)
    lab.narrator.say(f"The leader is {leader}, pid {pid}.")
    rotate = f"strongroom secret rotate {BLUE.secret} {lab.value_file(BLUE.secret)}"
    last = _ROTATIONS + 1
    script = f"for n in $(seq 2 {last}); do {rotate}.$n || exit; done"
    output: list[str] = []
    slowest_s, before = 0.0, time.monotonic()
    for line in lab.shell.follow("sh", "-c", script):
        slowest_s = max(slowest_s, time.monotonic() - before)
        before = time.monotonic()
        output.append(line)
        if len(output) == _KILL_AFTER:
            lab.narrator.command(["kill", "-9", str(pid)])
            lab.processes.kill(leader)
    lab.narrator.say(
        f"""The slowest of these commands took {slowest_s:.2f} s, including its start-up. It waited
        for the new leader, and retried its request with the same request id."""
    )
    _judge_rotations(lab, output, files[-1])


def _judge_rotations(lab: Lab, output: list[str], last: str) -> None:
    versions = [int(found[1]) for line in output if (found := re.match(r"version (\d+) on", line))]
    expected = list(range(2, 2 + _ROTATIONS))
    check = "versions that the rotations acknowledged"
    lab.narrator.observe(check, seen=versions, expected=expected)
    shown = lab.shell.ask("strongroom", "secret", "inspect", BLUE.secret)
    stored = sorted(int(version["number"]) for version in shown["versions"])
    check = "no version is lost or stored twice, so the store has"
    lab.narrator.observe(check, seen=stored, expected=[1, *expected])
    if lab.capabilities.why_no_delivery:
        return
    in_place = lab.digest_in_place(BLUE) == lab.digest_of(lab.value_file(last))
    lab.narrator.observe("blue's file holds the last version", seen=in_place)
    ended = [service.name for service in SERVICES if not lab.processes[service.name].is_running]
    lab.narrator.observe("services that stopped during the failover", seen=ended, expected=[])


def _lose_majority(lab: Lab) -> None:
    second = str(lab.status()["leader"])
    lab.narrator.command(["kill", "-9", str(lab.processes[second].popen.pid)])
    lab.processes.kill(second)
    make_value(lab, _NEXT)
    new = lab.value_file(_NEXT)
    words = ["strongroom", "secret", "rotate", RED.secret, str(new)]
    with lab.shell.run_in_background(*words) as rotation:
        _observe_then_restore_majority(lab, rotation)
        done = rotation.finish()
    if done.code == ExitCode.UNAVAILABLE:
        lab.narrator.say(
            """The majority came back too late for this command, which retries for about 20 s. It
            did not report a success, so the lab runs it again."""
        )
        done = lab.shell.run(*words)
    lab.narrator.observe("the waiting rotation has finished", seen=done.code == 0)
    if not lab.capabilities.why_no_delivery:
        in_place = lab.digest_in_place(RED) == lab.digest_of(new)
        lab.narrator.observe("red's file holds the new value", seen=in_place)


def _observe_then_restore_majority(lab: Lab, rotation: Running) -> None:
    lab.narrator.say("The command is waiting for a majority. The lab watches it for three seconds.")
    pause(3)
    check = "without a majority the rotation is not acknowledged"
    lab.narrator.observe(check, seen=rotation.is_running)
    if not lab.capabilities.why_no_delivery:
        unchanged = lab.digest_in_place(RED) == lab.digest_of(lab.value_file(RED.secret))
        lab.narrator.observe("red reads its secret as before", seen=unchanged)
    first, _other = missing(lab)
    lab.narrator.say(f"{first} is started and unlocked. Two of three are a majority again.")
    start_locked(lab, [first])
    lab.shell.run(*unlock_words(lab, first), "--unlock-key-file", str(lab.layout.unlock_key))


def _restart_last_manager(lab: Lab) -> None:
    (name,) = missing(lab)
    start_locked(lab, [name])
    lab.shell.run(*unlock_words(lab, name), "--unlock-key-file", str(lab.layout.unlock_key))
    show_all_ready(lab)


ROTATE_AND_KILL = Step(
    "Kill the leader while rotations run",
    """Eight rotations run one after another. Partway through, the leader and its etcd member are
    killed with SIGKILL, as in a power cut. Nobody has to repeat a command.""",
    _rotate_and_kill,
    (*MANAGERS, *NODES, "blue"),
    expected="""The other two managers are a majority, so they elect a new leader (Raft). Every
    rotation succeeds, and no acknowledged write is lost.""",
)
LOSE_MAJORITY = Step(
    "Kill the next leader, too",
    """One manager of three is not a majority. It cannot know whether the other two have agreed on
    something else, so it acknowledges no writes. The nodes keep their files.""",
    _lose_majority,
    (*MANAGERS, *NODES, "red"),
    expected="Red still reads its secret, but no rotation finishes until a second manager is back.",
)
BRING_BACK = Step(
    "Restart the remaining manager",
    """The manager restarts locked, with the data on its disk. Once it is unlocked, it catches up
    with the others.""",
    _restart_last_manager,
    (*MANAGERS, *NODES),
    expected="All three managers are ready again.",
)
