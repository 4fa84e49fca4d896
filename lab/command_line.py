"""Dispatches `strongroom lab` to a scenario, an exercise or another subcommand."""

import argparse
import os
import sys
from pathlib import Path

from strongroom.cluster.host import entry_point
from strongroom.cluster.protocol.printable import fit_error
from strongroom.lab import bundle, conductor
from strongroom.lab.machine.installation import PLACE_FLAGS, adapt_commands, find_checkout
from strongroom.lab.machine.layout import Layout, default_runtime, default_state
from strongroom.lab.runtime import cleanup, service_shell
from strongroom.lab.runtime.storage import choose_storage
from strongroom.lab.scenarios import SCENARIOS, limit_to_topic, scenario_named
from strongroom.lab.tasks import desk, membership, trainer, verdict
from strongroom.lab.tasks.registry import TASKS, task_named
from strongroom.lab.tasks.results import Student
from strongroom.lab.terminal.shell import LabError

UNUSABLE = 2
_NEEDS_ETCD = " (needs etcd)"


def run(arguments: argparse.Namespace) -> int:
    """Run the lab command that the arguments select, and return its exit code."""
    if arguments.verb == "shell":  # an exception would kill the user's shell
        entry_point.restore_sigterm()
    checkout = find_checkout()
    layout = _find_sourced_lab(arguments, checkout) or Layout(
        checkout,
        (arguments.directory or default_state(checkout)).resolve(),
        (arguments.runtime or default_runtime()).resolve(),
        arguments.port,
    )
    before = PLACE_FLAGS.set(layout.format_flags())
    try:
        return _run(arguments, layout)
    except (LabError, OSError) as error:
        if isinstance(error, OSError) and error.filename == entry_point.STANDARD_OUTPUT:
            raise
        advice = _advise_on_checkout(error, checkout)
        sys.stderr.write(fit_error(f"lab: {adapt_commands(str(error))}{advice}", sys.stderr))
        return UNUSABLE
    finally:
        PLACE_FLAGS.reset(before)


def _advise_on_checkout(error: Exception, checkout: Path | None) -> str:
    """Return advice to add to the error message if the lab could not write to its Git checkout.

    The advice names the flag that selects another location. For other errors, returns "".
    """
    refused = error.filename if isinstance(error, PermissionError) else None
    if checkout is None or refused is None or Path(refused).parent != checkout:
        return ""
    flags = {"class": "--file FILE", "student": "--student FILE"}
    flag = flags.get(Path(refused).name.partition(".")[0], "--directory DIRECTORY")
    return f"; you may not write into this checkout, so choose a place with {flag}"


def _find_sourced_lab(arguments: argparse.Namespace, checkout: Path | None) -> Layout | None:
    """Return the layout of the running lab whose `env` file this shell has sourced, or None.

    This lets a user reach the lab from a second terminal. So it applies only to `lab shell` and to
    exercise commands such as `--hint`. The result is also None if `--directory` or `--runtime`
    selects a different lab.
    """
    if not (arguments.verb == "shell" or (arguments.verb == "task" and arguments.word)):
        return None
    try:
        state, runtime = Path(os.environ["LAB_STATE"]), Path(os.environ["LAB"])
        layout = Layout(checkout, state, runtime, int(os.environ["LAB_PORT"]))
        running = (state / "env").exists()
    except KeyError, ValueError, OSError:
        return None
    named = ((arguments.directory or state).resolve(), (arguments.runtime or runtime).resolve())
    return layout if running and named == (state, runtime) else None


def _run(arguments: argparse.Namespace, layout: Layout) -> int:
    if arguments.list:
        width = max(len(scenario.name) for scenario in SCENARIOS)
        for scenario in SCENARIOS:
            note = _NEEDS_ETCD if scenario.needs_etcd else ""
            sys.stdout.write(f"{scenario.name:<{width}}  {scenario.summary}{note}\n")
        return 0
    match arguments.verb:
        case "shell":
            return service_shell.run(layout, arguments.service)
        case "task":
            return _run_task(arguments, layout)
        case "class":
            if arguments.class_verb == "join":
                return _join(arguments, layout)
            return trainer.run(arguments, (layout.repository or Path()) / "class.key")
        case "reset":
            _refuse_inside_exercise(layout)
            return cleanup.reset(layout)
        case "bundle":
            return bundle.run(layout.repository, arguments.output)
        case _:
            scenario = scenario_named(arguments.scenario)
            if arguments.only is not None:
                scenario = limit_to_topic(scenario, arguments.only)
            _refuse_inside_exercise(layout)
            storage = choose_storage(arguments.engine, layout.repository)
            return conductor.run(scenario, layout, storage, _options(arguments))


def _refuse_inside_exercise(layout: Layout) -> None:
    """Raise LabError if this command was typed in the shell of an exercise that is in its way.

    The lab would otherwise report a busy directory or port, with advice for another terminal.
    """
    exercise = os.environ.get(desk.EXERCISE_VARIABLE)
    needed = {"LAB_STATE": layout.state, "LAB": layout.runtime, "LAB_PORT": layout.first_port}
    if exercise and any(os.environ.get(name) == str(value) for name, value in needed.items()):
        raise LabError(f"you are still in the exercise {exercise}; type `exit`, then try again")


def _join(arguments: argparse.Namespace, layout: Layout) -> int:
    file = (arguments.student or (layout.repository or Path()) / "student.key").resolve()
    if "LAB" in os.environ and file.is_relative_to(os.environ["LAB"]):
        raise LabError("this directory ends with the exercise; type `exit`, and join then")
    name = " ".join(arguments.name)
    if replaced := membership.join(file, arguments.address, arguments.code, name):
        sys.stdout.write(
            f"{file} had the key of {replaced}, whose results stay under that name; join as "
            f"{replaced} to go back. Students who share a machine each need `--student FILE`.\n"
        )
    text = f"You are in the class as {name}. Start an exercise with `strongroom lab task NAME`"
    place = "" if layout.repository or arguments.student else ", in this directory"
    sys.stdout.write(f"{adapt_commands(text)}{place}.\n")
    return 0


def _run_task(arguments: argparse.Namespace, layout: Layout) -> int:
    if arguments.list_tasks:
        width = max(len(task.name) for task in TASKS)
        for task in TASKS:
            text = f"{task.difficulty:<6}  {task.minutes:>2} min  {task.title}"
            note = _NEEDS_ETCD if len(task.managers) > 1 else ""
            sys.stdout.write(f"{task.name:<{width}}  {text}{note}\n")
        return 0
    default = (layout.repository or Path()) / "student.key"
    student = arguments.student or (default if default.exists() else None)
    if student is not None:
        Student.load(student)  # report an invalid file before the exercise starts
    if arguments.word:
        return verdict.run_command(layout, arguments.word, arguments.task, student)
    if arguments.task is None:
        raise LabError("name an exercise; `strongroom lab task --list` lists them")
    task, storage = task_named(arguments.task), choose_storage(arguments.engine, layout.repository)
    _refuse_inside_exercise(layout)
    return desk.run(task, layout, storage, student, shows=_should_show_page(arguments))


def _options(arguments: argparse.Namespace) -> conductor.StoryOptions:
    guided = not arguments.auto and sys.stdin.isatty() and sys.stdout.isatty()
    return conductor.StoryOptions(
        waits=guided,
        stays=guided or arguments.stay_up,
        keeps=arguments.keep,
        verbose=arguments.verbose,
        shows=_should_show_page(arguments),
    )


def _should_show_page(arguments: argparse.Namespace) -> bool:
    return sys.stdout.isatty() if arguments.page is None else arguments.page
