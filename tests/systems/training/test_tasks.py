"""Each lab exercise starts unsolved, and its reference solution solves it."""

import os
import re
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from importlib import import_module

import pytest

from strongroom.lab.conductor import lab_up
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.runtime.storage import choose_storage
from strongroom.lab.tasks import desk, tampered_record
from strongroom.lab.tasks.leaks import leak
from strongroom.lab.tasks.memory import Memory
from strongroom.lab.tasks.registry import TASKS, task_named
from strongroom.lab.tasks.results import Class
from strongroom.lab.tasks.task import Task
from strongroom.lab.terminal.narrator import Narrator
from tests.harness.training.lab_place import (
    REPOSITORY,
    TIMEOUT_S,
    LabSandbox,
    create_lab_sandbox,
    run_to_completion,
)
from tests.harness.training.walkthroughs import find_missing_line, parse_solution
from tests.systems.training import leak_answers

SOLVED, UNSOLVED, UNUSABLE = 0, 1, 2


@pytest.fixture
def place() -> Iterator[LabSandbox]:
    with create_lab_sandbox() as made:
        yield made


@pytest.fixture
def signals() -> Iterator[None]:
    """Restore pytest's signal handlers after a test, because a lab cluster that is started in this
    process installs its own.
    """
    numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    before = {number: signal.getsignal(number) for number in numbers}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


def run_as_learner(lab: Lab, script: str) -> subprocess.CompletedProcess[str]:
    """Run a bash script with the working directory and environment that a student has during an
    exercise. Return the finished process.
    """
    return subprocess.run(
        ["bash", "-ec", script],
        env=desk.environment(lab),
        cwd=lab.layout.task,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


def run_task(command: list[str], script: str) -> subprocess.CompletedProcess[str]:
    """Start a training exercise with `command`, and send `script` as input to the shell that it
    opens for the student. Return the finished process.
    """
    return subprocess.run(
        command, input=script, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )


def type_at_terminal(lab: Lab, command: str) -> str:
    """Run a student's command on a terminal, assert that it succeeds, and return its output."""
    screen, device = os.openpty()
    termios.tcsetwinsize(device, (24, 120))
    with subprocess.Popen(
        ["timeout", str(TIMEOUT_S), "bash", "-ec", command],
        env=desk.environment(lab),
        cwd=lab.layout.task,
        stdin=device,
        stdout=device,
        stderr=device,
    ) as shell:
        os.close(device)
        output = b""
        with os.fdopen(screen, "rb", buffering=0) as reader, suppress(OSError):  # EIO at the end
            while part := reader.read(4096):
                output += part
    assert shell.returncode == 0, (command, output)
    return re.sub(r"\x1b\[[\d;]*[mJK]", "", output.decode())


@pytest.mark.needs_root
@pytest.mark.parametrize("task", TASKS, ids=lambda task: task.name)
@pytest.mark.usefixtures("signals")
def test_solution_solves_its_exercise_and_prints_the_output_that_it_shows(place, task: Task):
    storage = choose_storage("etcd", REPOSITORY)
    with lab_up(place.layout, Narrator(), storage, task.managers) as lab:
        desk.set_stage(lab, task)
        desk.set_up(lab, task, student=None)
        before = run_as_learner(lab, "check")
        assert before.returncode == UNSOLVED, before
        assert "does not respond" not in before.stdout
        missing = []
        for step in parse_solution(task.solution):
            for command, shown in step.commands:
                output = type_at_terminal(lab, command)
                sys.stdout.write(f"$ {command}\n{output}")  # for pytest's report of a failure
                if line := find_missing_line(shown, output):
                    missing.append(line)
        after = run_as_learner(lab, "check")
        assert after.returncode == SOLVED, after
        assert missing == []
        if task.name == "move-it":  # twitter is on the second node
            inside = run_as_learner(
                lab, "strongroom-agent exec --service twitter -- ls /run/secrets"
            )
            assert inside.stdout == "api-credential\n", inside
    assert place.find_leftovers() == []


def test_all_that_the_solution_command_prints_runs_as_a_script(place: LabSandbox) -> None:
    done = run_task(place.command("task", TASKS[0].name), "solution | bash -e; echo code $?")
    assert "\ncode 0\n" in done.stdout, done
    assert done.returncode == SOLVED, done


@pytest.mark.needs_root
@pytest.mark.parametrize(
    ("kind", "engine"),
    [
        ("secret", "etcd"),
        ("secret-value", "sqlite"),
        ("secret", "sqlite"),
        ("secret-value", "etcd"),
    ],
)
@pytest.mark.usefixtures("signals")
def test_background_jobs_of_the_manager_do_not_spoil_the_tampered_record_exercise(
    place: LabSandbox, kind, engine
):
    """In this exercise, a student must find a corrupted record in the store. The manager's
    background jobs may meet that record first, which must not spoil the exercise. The test makes
    them run by creating a service and rotating its secret.
    """
    task = replace(tampered_record.TASK, set_up=partial(tampered_record.damage_record, kind=kind))
    duties = """
        strongroom secret create later --generate password
        strongroom service create later --secret later
        strongroom secret rotate later --generate password
        strongroom status
    """
    with lab_up(place.layout, Narrator(), choose_storage(engine, REPOSITORY), task.managers) as lab:
        desk.set_stage(lab, task)
        desk.set_up(lab, task, student=None)
        waited = run_as_learner(lab, duties)
        assert waited.returncode == 0, waited
        assert f"stored data of kind {kind} failed its integrity check" in waited.stdout
        assert run_as_learner(lab, "check").returncode == UNSOLVED
        solved = run_as_learner(lab, f"{task.solution}check")
        assert solved.returncode == SOLVED, solved
        assert (place.layout.task / "found").read_text().split() == [kind]


def test_exercise_shell_gives_hints_and_a_result_and_cleans_up_on_exit(place: LabSandbox) -> None:
    task, group, student = TASKS[0], Class(), place.root / "student.key"
    student.write_text(f"{group.add('alice')}\n")
    words = ["check || echo $?", "hint", "hint", task.solution, "check", "sleep 1000 &"]
    words += ["trap '' TERM", "sleep 1000 &"]  # a job that stayed would keep the output open
    command = place.command("task", task.name, "--student", str(student))
    done = run_task(command, "\n".join(words))
    assert done.returncode == SOLVED, done
    assert (
        "Not solved yet:\n- `found` does not contain the password from a container's" in done.stdout
    )
    assert done.stdout.count("Hint 1 of 3:") == 2
    assert done.stdout.count("Hint 2 of 3:") == 1
    before, solved, after = done.stdout.partition(f"Solved: {task.title}.")
    assert solved
    for debrief in ("does not solve: It", "/definitions/312.html", "/techniques/T1552/001/"):
        assert debrief not in before
        assert debrief in after
    (result,) = [line for line in after.splitlines() if line.endswith(" alice")]
    assert group.accept(result) == ("alice", task.name)
    assert place.find_leftovers() == []


@pytest.mark.parametrize("name", leak_answers.REPAIRS)
@pytest.mark.usefixtures("signals")
def test_leak_exercise_accepts_correct_fixes_and_rejects_incomplete_fixes(place, name) -> None:
    with lab_up(place.layout, Narrator(), choose_storage("sqlite", REPOSITORY), ()) as lab:
        desk.set_up(lab, task_named(name), student=None)
        facts, misjudged = Memory.load(lab.layout).facts, []
        for repair, expected in leak_answers.REPAIRS[name]:
            leak.restore(lab.layout, facts, "shop/")
            assert run_as_learner(lab, repair).returncode == 0, repair
            output = "; ".join(import_module(facts["module"]).LEAK.publish(lab, facts).faults)
            if expected not in output or (output and not expected):
                misjudged.append((repair, output))
    assert misjudged == []


def test_exercise_accepts_steps_that_are_done_out_of_order(place: LabSandbox) -> None:
    """A student who completes step 5 of an exercise before step 3 is told that it is correct, and
    no failure is recorded. Hints also skip the completed steps, even if the student has not yet had
    them graded with `check`.
    """
    steal, revoke = leak_answers.steal_key("ci-log"), leak_answers.REVOKE_FOUND
    steps = {
        f"{steal}; hint": "For step 3 of 5, close the leak: Hint 3 of 5:",
        f"{revoke}; check": "Correct: step 5 of 5, revoke what has leaked. Next is step 3",
        f"{leak_answers.QUIET_PIPELINE}; check": "Correct: step 3 of 5, close the leak. Next is",
        "grep -o '.failed_checks.: [0-9]*' $LAB/private/task.json": '"failed_checks": 0',
        f"{leak_answers.NEW_KEY}; deploy": "Deployed.",
    }
    done = run_task(
        place.command("task", "ci-log"), "".join(f"{step}; echo ===\n" for step in steps)
    )
    assert done.returncode == SOLVED, done
    for expected, output in zip(steps.values(), done.stdout.split("==="), strict=False):
        assert expected in " ".join(output.split())
    assert "the revoked key can be read in `public/ci.log`" in done.stdout
    assert "`check` names each file that shows a key" in " ".join(done.stdout.split())
    assert "Hint 1" not in done.stdout
    assert "Not solved yet" not in done.stdout


def test_hints_skip_the_steps_that_are_done(place: LabSandbox) -> None:
    script = (
        f"cp shop/smtp.txt found; hint; hint; hint; echo ===\n{TASKS[0].solution}echo ===; hint"
    )
    before, _, after = run_task(place.command("task", TASKS[0].name), script).stdout.split("===")
    assert "Hint 2" in before
    assert "Hint 3" not in before
    assert after.startswith("\nNo step needs a hint")


def test_exercise_feedback_says_only_once_that_the_leaked_key_still_works(place: LabSandbox):
    output = run_task(place.command("task", "in-the-log"), "").stdout
    assert " ".join(output.split()).count("still accepts") == 1, output


def test_leaving_an_unsolved_exercise_exits_with_1(place: LabSandbox) -> None:
    done = run_task(place.command("task", TASKS[0].name), "check")
    assert done.returncode == UNSOLVED, done
    assert "Not solved yet:" in done.stdout


@pytest.mark.parametrize(("more", "code"), [("", SOLVED), ("echo guess >> found", UNSOLVED)])
def test_exercise_fed_from_a_script_is_graded_after_the_scripts_last_command(
    place: LabSandbox, more: str, code: int
) -> None:
    done = run_task(place.command("task", TASKS[0].name), f"{TASKS[0].solution}{more}")
    assert done.returncode == code, done
    message = "wrong lines in `found` (not one of the three passwords): 1"
    assert (message in done.stdout) is (code == UNSOLVED)


def test_exercise_says_how_to_install_a_missing_secret_scanner(place: LabSandbox) -> None:
    start = "import runpy, sys; sys.modules['detect_secrets'] = None; "
    start += "runpy.run_module('strongroom', run_name='__main__')"
    words = place.command("task", "kubernetes-manifest")[2:]
    done = run_task([sys.executable, "-c", start, "lab", *words], "")
    assert done.returncode == UNUSABLE, done
    assert "pip install 'detect-secrets" in done.stderr
    assert place.find_leftovers() == []


def test_cli_of_the_mock_external_api_prints_its_usage_without_arguments(place: LabSandbox) -> None:
    done = run_task(place.command("task", TASKS[0].name), "third-party")
    assert done.stderr.startswith("usage: third-party issue FILE")


@pytest.mark.needs_root
def test_restore_exercise_is_not_solved_by_creating_a_new_cluster(place: LabSandbox) -> None:
    """A student could skip the restore, and create a new, healthy cluster with the same secret
    names. The exercise's grader must not mistake that for the restored cluster.
    """
    script = """
        strongroom init --engine etcd --admin-socket $LAB/m1/admin.sock --unlock-key-file new.key
        for secret in red-password blue-password twitter-credential
        do
            echo anything | strongroom secret create $secret
        done
    """
    done = run_task(place.command("task", "restore"), script)
    assert "secret twitter-credential created" in done.stdout, done
    assert done.returncode == UNSOLVED, done
    assert "- this is not the cluster that was lost" in done.stdout


def test_lab_task_command_refuses_a_missing_unknown_or_stopped_exercise(place: LabSandbox) -> None:
    down = run_to_completion(place.command("task", "--check"))
    unknown = run_to_completion(place.command("task", "nonsense"))
    nameless = run_to_completion(place.command("task"))
    assert {result.returncode for result in (down, unknown, nameless)} == {UNUSABLE}
    assert "no exercise is running; start one with `strongroom lab task NAME --dir" in down.stderr
    assert f"there is no exercise 'nonsense'; there are {TASKS[0].name}, " in unknown.stderr
    assert "name an exercise; `strongroom lab task --list` lists them" in nameless.stderr
