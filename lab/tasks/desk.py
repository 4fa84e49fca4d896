"""Sets up an exercise, and gives the learner a shell in which to solve it.

The shell's extra commands, such as `check`, are scripts that call the module `verdict`.
"""

import shlex
import shutil
import sys
from dataclasses import replace
from pathlib import Path

from strongroom.lab.advice import advise, advise_installing
from strongroom.lab.conductor import INTERRUPTED, explain_exit_code, lab_up
from strongroom.lab.machine.capabilities import NOT_ISOLATED, SWAP_WARNING
from strongroom.lab.machine.layout import PYTHON, Layout
from strongroom.lab.runtime import page
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.runtime.storage import NEEDS_THREE_MANAGERS, Storage
from strongroom.lab.steps import founding, placing
from strongroom.lab.tasks import learner, shop, verdict
from strongroom.lab.tasks.memory import Memory
from strongroom.lab.tasks.task import Task
from strongroom.lab.terminal.foreground import run_shell
from strongroom.lab.terminal.narrator import Narrator, Verdict
from strongroom.lab.terminal.shell import LabError

EXERCISE_VARIABLE = "LAB_EXERCISE"
"""The environment variable that has the exercise's name in the learner's shell."""

_STAGE = (
    ("Creating a cluster and joining two nodes ...", founding.STEP),
    ("Three services get their secrets ...", placing.STEP),
)
_THIRD_PARTY = """\
case "$1 $#" in
    'issue 2' | 'revoke 1' | 'revoke 2' | 'list 1' | 'usage 1')
        do=$1
        shift
        exec {staff} "$do" {console} "$@"
        ;;
    'try 2')
        cat -- "$2" >/dev/null || exit 2
        {staff} knows {console} "$2" && echo accepted && exit 0
        echo refused
        exit 1
        ;;
esac
echo 'usage: third-party issue FILE | revoke [NUMBER] | list | try FILE | usage' >&2
exit 2"""
# What runs in the background ends with the shell. A job can ignore SIGTERM, and one that has only
# just started can miss it.
_SHELL_SETTINGS = """\
_end_jobs() {
    set +e
    kill $(jobs -p)
    for _ in {1..50}; do [[ $(jobs -rp) ]] || break; sleep 0.1; done
    kill -KILL $(jobs -p)
} 2>/dev/null
trap _end_jobs EXIT
HISTFILE=
PS1='task$ '
"""


def run(task: Task, layout: Layout, storage: Storage, student: Path | None, *, shows: bool) -> int:
    """Run an exercise until the learner exits; return 0 if it was solved.

    In a class, `student` is the file with the learner's student key. If `shows` is true, the
    exercise's web page is also started. Raises LabError if the exercise cannot be set up.
    """
    narrator = Narrator()
    if storage.limit_managers(task.managers) != task.managers:
        narrator.not_shown(f"the exercise {task.name}", NEEDS_THREE_MANAGERS)
        narrator.say(f"To do it, {storage.why_sqlite}.")
        remedy = advise([NEEDS_THREE_MANAGERS], storage, f"task {task.name}")
        narrator.say(f"On this machine, {remedy}.")
        return explain_exit_code(narrator, narrator.exit_code)
    for program in task.programs:
        if shutil.which(program, path=learner.environment_for(layout)["PATH"]) is None:
            narrator.not_shown(f"the exercise {task.name}", f"{program} is not installed")
            narrator.say(f"To do it, first {advise_installing(program, program)}.")
            return explain_exit_code(narrator, narrator.exit_code)
    try:
        with lab_up(layout, narrator, storage, task.managers) as lab:
            set_stage(lab, task)
            address = _start_page(lab) if shows else ""
            set_up(lab, task, student)
            learner.report(layout)
            verdict.print_text(layout)
            page.announce(lab, address, "This exercise with its hints and a Check button")
            _run_shell(lab, task)
            code = _judge(layout, task, student)
            learner.report(layout, "left")
    except KeyboardInterrupt:
        return INTERRUPTED
    if code != verdict.SOLVED:
        narrator.say(
            f"You left the exercise unsolved. `strongroom lab task {task.name}` restarts it."
        )
    return explain_exit_code(narrator, code, "the exercise is not solved")


def _start_page(lab: Lab) -> str:
    """Start the web server for the exercise's page, and return the page's URL.

    Call this before `set_up`, which may lock the managers. The web server needs an unlocked cluster
    for its first connection.
    """
    layout = lab.layout
    place = map(str, (layout.state, layout.runtime, layout.first_port))
    command = [sys.executable, "-P", "-m", "strongroom.lab.tasks.task_page", *place]
    return page.start(lab, command)


def _judge(layout: Layout, task: Task, student: Path | None) -> int:
    if Memory.load(layout).solved:
        return verdict.SOLVED
    if sys.stdin.isatty():
        return verdict.UNSOLVED
    # A script need not type `check`.
    return verdict.run_command(layout, "check", task.name, student)


def set_stage(lab: Lab, task: Task) -> None:
    """Start the standard cluster on which the exercise in `task` takes place.

    It has two nodes and the services red, blue and twitter. Does nothing if the exercise needs no
    managers. Raises LabError if the cluster does not work on this machine.
    """
    if not task.managers:
        return
    if lab.capabilities.why_no_delivery:
        remedy = advise([lab.capabilities.why_no_delivery], lab.storage, f"task {task.name}")
        raise LabError(f"{lab.capabilities.why_no_delivery}; {remedy}")
    if lab.capabilities.why_no_isolation:
        lab.narrator.say(NOT_ISOLATED)
    if lab.capabilities.allows_swap:
        lab.narrator.say(SWAP_WARNING)
    agent = (sys.executable, "-P", "-m", "strongroom.lab.tasks.copying_agent")
    lab = replace(lab, agent_program=(*agent, str(lab.layout.runtime)))
    for message, step in _STAGE:
        lab.narrator.say(message)
        with lab.narrator.briefly():
            step.run(lab)
    if any(observation.verdict is not Verdict.OK for observation in lab.narrator.observations):
        raise LabError(
            f"the cluster could not be set up correctly; its logs are in {lab.layout.logs}"
        )


def set_up(lab: Lab, task: Task, student: Path | None) -> None:
    """Create the problem that the learner must solve in the exercise `task`.

    The files of the previous exercise are deleted. `student` is the key file that identifies the
    learner in a class, or None outside a class.
    """
    shutil.rmtree(lab.layout.task, ignore_errors=True)
    lab.layout.task.mkdir(mode=0o700)
    with lab.narrator.briefly():
        facts = task.set_up(lab)
    Memory(task.name, facts, str(student.resolve()) if student else "").save(lab.layout)
    _write_commands(lab, student)


def _write_commands(lab: Lab, student: Path | None) -> None:
    """Write the scripts that provide commands such as `check` in the learner's shell."""
    layout = lab.layout
    words = layout.apps / "words"
    words.mkdir(exist_ok=True)
    place = ("--directory", layout.state, "--runtime", layout.runtime, "--port", layout.first_port)
    command = [sys.executable, "-P", "-m", "strongroom", "lab", *place]
    named = ["--student", student.resolve()] if student else []
    task = shlex.join(map(str, [*command, "task", *named]))
    for word in verdict.WORDS:
        _write_program(words / word, f"exec {task} --{word}")
    wrapper = [sys.executable, "-P", "-m", "strongroom.lab.tasks.agent_command"]
    real = layout.programs / "strongroom-agent"
    agent = shlex.join(map(str, [*wrapper, layout.runtime, real]))
    _write_program(words / "strongroom-agent", f'exec {agent} "$@"')
    _write_program(words / "shop", f'exec {shlex.join(shop.command(layout))} "$@"')
    staff = shlex.join([PYTHON, "-I", str(layout.apps / "third_party_api.py")])
    console = shlex.quote(str(layout.third_party_socket))
    _write_program(words / "third-party", _THIRD_PARTY.format(staff=staff, console=console))


def _write_program(file: Path, script: str) -> None:
    file.write_text(f"#!/bin/sh\n{script}\n")
    file.chmod(0o755)


def environment(lab: Lab) -> dict[str, str]:
    """Return the environment of the learner's shell, with commands such as `check` on PATH."""
    layout = lab.layout
    found = learner.environment_for(layout)
    found["PATH"] = f"{layout.apps / 'words'}:{found['PATH']}"
    found["LAB_ENGINE"] = lab.storage.engine
    found["LAB_PORT"] = str(layout.first_port)
    return found | {"LAB": str(layout.runtime), "LAB_STATE": str(layout.state)}


def _run_shell(lab: Lab, task: Task) -> None:
    """Run the learner's shell until it exits, interactively or with a script as input."""
    layout = lab.layout
    file = layout.apps / "words" / ".settings"
    file.write_text(_SHELL_SETTINGS)
    words = ["bash", "--rcfile", str(file), "-i"]
    if not sys.stdin.isatty():
        words = ["bash", "-c", '. "$0"; eval "$(cat)"', str(file)]
    run_shell(words, environment(lab) | {EXERCISE_VARIABLE: task.name}, layout.task)
