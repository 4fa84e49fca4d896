"""Runs a lab scenario, cleans up before and after it, and chooses the exit code.

- 0: every check had the expected result.
- 1: a check had an unexpected result.
- 2: the lab could not start, for example because of an invalid flag or a busy port.
- 3: a step cannot be demonstrated on this machine.

`make` would show code 3 as an error. So under `make` it becomes 0, unless the environment variable
`CI` is set.
"""

import os
import shlex
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from types import FrameType
from typing import NoReturn

from strongroom.cluster.client.lab_container import format_docker_exec
from strongroom.cluster.client.output import ExitCode
from strongroom.lab.advice import advise, format_rerun
from strongroom.lab.machine import ports
from strongroom.lab.machine.capabilities import SWAP_WARNING, Means, probe
from strongroom.lab.machine.installation import find_manual_page, is_started_by_make
from strongroom.lab.machine.layout import Layout
from strongroom.lab.machine.processes import INTERRUPTS, Processes
from strongroom.lab.predictions import Predictions
from strongroom.lab.runtime import cleanup, page, stage
from strongroom.lab.runtime.stage import Lab, Step
from strongroom.lab.runtime.storage import NEEDS_THREE_MANAGERS, Storage
from strongroom.lab.scenarios import CLAIMS, TOUR, Scenario
from strongroom.lab.terminal.narrator import Narrator, Observation, Verdict, describe_value
from strongroom.lab.terminal.shell import LabError, Shell, environment_of

CONTEXT = "lab"
NOT_SHOWN = 3
INTERRUPTED = ExitCode.INTERRUPTED
_MEANINGS = {1: "something differs", NOT_SHOWN: "something cannot be shown on this machine"}
_PICTURE = """
you ---> managers --+--> node1: red, blue
                    +--> node2: twitter ---> a third party's API
"""


@dataclass(frozen=True, slots=True)
class StoryOptions:
    """The options for running a scenario."""

    waits: bool
    """Whether to wait for Enter between steps."""
    stays: bool
    """Whether the lab stays running after the last step, until Ctrl-C."""
    keeps: bool
    """Whether to leave the managers' and nodes' data on disk at the end."""
    shows: bool = False
    """Whether to serve the web page that shows a live diagram of the cluster."""
    verbose: bool = False
    """Whether to print every command, even if the scenario normally shortens its output."""


def run(scenario: Scenario, layout: Layout, storage: Storage, options: StoryOptions) -> int:
    """Run a scenario and return its exit code; raise LabError if the lab cannot start."""
    narrator = Narrator(waits=options.waits)
    if scenario.needs_etcd and storage.engine == "sqlite":
        narrator.say(f"The scenario {scenario.name} cannot run on SQLite.")
        for step in scenario.steps:
            narrator.output(" ")
            narrator.not_shown(step.title, NEEDS_THREE_MANAGERS)
            narrator.say(step.text)
            narrator.say(f"Expected result: {step.expected}")
        narrator.output(" ")
        narrator.say(f"To run it, {storage.why_sqlite}.")
        narrator.say(
            f"On this machine, {advise([NEEDS_THREE_MANAGERS], storage, scenario.arguments)}."
        )
        return _conclude(narrator)
    try:
        with lab_up(layout, narrator, storage, scenario.managers, keeps=options.keeps) as lab:
            _run_scenario(lab, scenario, options)
    except KeyboardInterrupt:
        narrator.say("Interrupted.")
        return INTERRUPTED
    if narrator.exit_code == NOT_SHOWN:
        reasons = _list_reasons(narrator.observations)
        narrator.say(f"To see everything, {advise(reasons, storage, scenario.arguments)}.")
    return _conclude(narrator)


def _conclude(narrator: Narrator) -> int:
    if narrator.exit_code == NOT_SHOWN and is_started_by_make() and not os.environ.get("CI"):
        return 0
    return explain_exit_code(narrator, narrator.exit_code)


def _list_reasons(observations: Sequence[Observation]) -> set[str]:
    """Return the reasons why checks were not shown."""
    return {check.seen for check in observations if check.verdict is Verdict.NOT_SHOWN}


def explain_exit_code(narrator: Narrator, code: int, meaning: str = "") -> int:
    """If `make` started the lab, print what a nonzero exit `code` means. Return `code`.

    `make` itself prints only `Error N`. Pass `meaning` to replace the standard explanation.
    """
    if code and is_started_by_make():
        meaning = meaning or _MEANINGS[code]
        narrator.say(f"Exit code {code} means that {meaning}; make prints it as `Error {code}`.")
    return code


@contextmanager
def lab_up(
    layout: Layout,
    narrator: Narrator,
    storage: Storage,
    managers: tuple[str, ...],
    *,
    keeps: bool = False,
) -> Iterator[Lab]:
    """Prepare a lab for a `with` block, and remove its processes and mounts afterwards.

    No process is started yet. `managers` has the names of the cluster's managers. If `keeps` is
    true, the lab's data stays on disk.

    Raises LabError if the lab's directories or ports cannot be used.
    """
    # Clean up as after Ctrl-C when the terminal closes or a supervisor stops the lab. SIGINT is
    # listed too, because a shell starts background jobs with it ignored.
    for number in INTERRUPTS:
        signal.signal(number, _interrupt)
    with cleanup.only_lab(layout):
        _print_cleanup(narrator, cleanup.end_processes(layout))
        # Before anything is removed: whoever has the ports may use the files too.
        _check_ports(layout)
        _print_cleanup(narrator, cleanup.clear_away(layout))
        if managers and (minor := storage.untested_minor):
            narrator.say(f"etcd {minor} is not tested with this release; the lab uses it anyway.")
        capabilities = probe()
        environment = environment_of(layout.programs, layout.config, CONTEXT)
        environment |= layout.repair_variables
        shell = Shell(narrator, environment, layout.working_directory)
        processes = Processes(layout, environment)
        try:
            cleanup.prepare(layout, capabilities.means)
            stage.copy_programs(layout)
            stage.write_environment(layout, CONTEXT)
            story = (storage.limit_managers(managers), storage)
            yield Lab(layout, capabilities, narrator, shell, processes, *story)
        finally:
            # A second Ctrl-C must not leave processes and mounts behind.
            for number in INTERRUPTS:
                signal.signal(number, signal.SIG_IGN)
            with suppress(OSError):  # the terminal was closed
                narrator.say("Stopping all processes and removing all mounts.")
            processes.stop_all()
            cleanup.remove_all(layout, keep=keeps)
            cleanup.return_to_user(layout, everything=True)


def _print_cleanup(narrator: Narrator, found: list[str]) -> None:
    for message in found:
        narrator.say(f"left by an earlier lab: {message}")


def _interrupt(_number: int, _frame: FrameType | None) -> NoReturn:
    raise KeyboardInterrupt


def _check_ports(layout: Layout) -> None:
    taken = ports.busy(layout.ports)
    if taken:
        conflicts = "; ".join(
            f"port {port} ({layout.ports[port]}) is taken by {owner}"
            for port, owner in taken.items()
        )
        raise LabError(f"{conflicts}; end it, or choose other ports with --port")


def _run_scenario(lab: Lab, scenario: Scenario, options: StoryOptions) -> None:
    condensed = scenario.condensed and not options.verbose
    predictions = Predictions(lab.narrator)
    if condensed:
        _introduce_tour(lab, scenario)
    else:
        _introduce(lab, scenario)
    if options.verbose and lab.capabilities.refusal:
        lab.narrator.say(
            f"The attempt to mount and to change uids said: {lab.capabilities.refusal}"
        )
    _run_steps(lab, scenario, predictions, condensed=condensed, shows=options.shows)
    if condensed:
        try:
            lab.narrator.pause()
        except KeyboardInterrupt:  # the steps are over, so their result is the exit code
            return
    lab.narrator.summary(repeats_not_shown=not condensed)
    predictions.show_score()
    if scenario.next_task:
        lab.narrator.say(
            f"""Next, solve the first exercise. When this lab has ended, run
            `{format_rerun(f"task {scenario.next_task}")}`."""
        )
    if options.stays:
        _stay_up(lab)


def _list_claims(lab: Lab) -> None:
    for claim in CLAIMS:
        numbers = [TOUR.steps.index(step) + 1 for step in claim.steps]
        steps = f"step{'s' * (len(numbers) > 1)} {describe_value(numbers)}"
        lab.narrator.say(f"Claim of {steps}: {claim.subject}.")


def _run_steps(
    lab: Lab, scenario: Scenario, predictions: Predictions, *, condensed: bool, shows: bool
) -> None:
    for number, step in enumerate(scenario.steps, 1):
        title = f"{number:<2} {step.title}"
        try:
            if scenario.shows(step):
                lab.narrator.step(title, step.choose_text(lab.capabilities, lab.storage))
                _run_step(lab, scenario, step, predictions, condensed=condensed)
            elif step.is_setup:
                with lab.narrator.quiet_step(title):
                    step.run(lab)
            if shows:
                page.show(lab)
        except LabError as error:
            lab.narrator.failed(f"{error}; the remaining steps are skipped")
            lab.narrator.output("\n".join(stage.last_log_lines(lab.processes, step.involved)))
            return
        finally:
            cleanup.return_to_user(lab.layout)


def _run_step(
    lab: Lab, scenario: Scenario, step: Step, predictions: Predictions, *, condensed: bool
) -> None:
    if step.question:
        predictions.ask(step.question, can_be_shown=step.question.can_be_shown(lab))
    earlier = len(lab.narrator.observations)
    directories = {"LAB": lab.layout.runtime, "LAB_STATE": lab.layout.state}
    with lab.narrator.condensed(directories) if condensed else nullcontext():
        step.run(lab)
    if step.question:
        predictions.answer(step.question, lab.narrator.observations[earlier:])
    if reasons := _list_reasons(lab.narrator.observations[earlier:]):
        if step.expected:
            lab.narrator.say(f"Expected result: {step.expected}")
        if not condensed:  # the tour says it at its beginning and its end
            remedy = advise(reasons, lab.storage, scenario.arguments)
            lab.narrator.say(f"To see the rest, {remedy}.")
    if sequel := step.sequel:
        lab.narrator.continue_step(sequel.title, sequel.choose_text(lab.capabilities, lab.storage))
        _run_step(lab, scenario, sequel, predictions, condensed=condensed)


def _introduce_tour(lab: Lab, scenario: Scenario) -> None:
    lab.narrator.say(
        """Strongroom's tour runs a real cluster on this machine. Managers store secrets. Nodes run
        your programs, the services: here red, blue and twitter."""
    )
    lab.narrator.output(f"{_PICTURE} ")
    if scenario is TOUR:
        _list_claims(lab)
    scope = "The answers name the five ideas of the design."
    if scenario.topic:
        scope = f"This run shows one topic: {scenario.topic.subject}."
    lab.narrator.say(
        f"""Guess the result of each step, then see its main commands and their output. {scope}
        $LAB and $LAB_STATE are the lab's directories.
        `strongroom lab --verbose` prints every command and check. The manual is
        {find_manual_page(scenario.tutorial)}"""
    )
    lab.narrator.pause()
    if limits := list(_describe_limits(lab, scenario)):
        lab.narrator.begin_screen("Limits on this machine", *limits)
        lab.narrator.pause()


def _introduce(lab: Lab, scenario: Scenario) -> None:
    layout = lab.layout
    managers = "three managers" if len(lab.managers) > 1 else "one manager"
    cast = scenario.cast or f"{managers}, two agents, three services and a third party"
    lab.narrator.say(
        f"""Strongroom's lab, {scenario.name}: {cast}, all on this machine. The explanation is in
        {find_manual_page(scenario.tutorial)}. Data and logs are in {layout.state}, sockets and
        mounts in {layout.runtime}. In a second terminal, run {_describe_entry(layout)} and then
        `strongroom status`. If you started the lab with sudo, also use sudo there for
        `--admin-socket` and `strongroom-agent exec`."""
    )
    for limit in _describe_limits(lab, scenario):
        lab.narrator.say(limit)


def _describe_limits(lab: Lab, scenario: Scenario) -> Iterator[str]:
    if lab.capabilities.allows_swap:
        yield SWAP_WARNING
    if lab.storage.engine == "sqlite":
        yield f"""The manager stores its data in SQLite. Anything that needs three managers is
            marked as NOT SHOWN. To see it, {lab.storage.why_sqlite}."""
    if lab.capabilities.means is not Means.KERNEL:
        remedy = advise([lab.capabilities.why_no_isolation], lab.storage, scenario.arguments)
        yield f"""Without the right to mount, all services run as you and can read each other's
            files, and the unlock key and the example values are in {lab.layout.runtime}, which may
            be on a disk. Use example values only. To see isolation too, {remedy}."""


def _describe_entry(layout: Layout) -> str:
    """Return the commands that connect a second terminal to the lab, as part of a sentence."""
    commands = (format_docker_exec(), shlex.join([".", str(layout.state / "env")]))
    return ", then ".join(f"`{command}`" for command in commands if command)


def _stay_up(lab: Lab) -> None:
    try:
        lab.narrator.say(
            f"""The lab stays up until Ctrl-C. In a second terminal, run
            {_describe_entry(lab.layout)}, then `strongroom status`, `strongroom secret ls`, or
            any other command. Logs are in {lab.layout.logs}."""
        )
        while sys.stdin.readline():
            lab.narrator.say("Ctrl-C ends the lab.")
        # Nobody types: the lab was started from a script, which ends it by a signal.
        signal.pause()
    except KeyboardInterrupt:
        lab.narrator.say("Ending.")
