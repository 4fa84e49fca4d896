"""Test `strongroom lab` as installed from the wheel: without etcd, and with and without root."""

import os
import re
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.lab.machine.installation import STARTED_BY
from strongroom.lab.runtime.stage import Idea
from strongroom.lab.scenarios import SCENARIOS, TOUR
from strongroom.lab.tasks.registry import TASKS, task_named
from tests.harness.training.lab_account import ORDINARY, ROOT, Account, install_lab, lab_account
from tests.harness.training.tour import find_screen_faults, list_named_ideas

pytestmark = pytest.mark.needs_root

DONE, UNUSABLE, NOT_SHOWN = 0, 2, 3
THREE_MANAGERS = "this needs three managers, and so etcd"


@pytest.fixture(scope="module")
def programs() -> Iterator[Path]:
    with install_lab() as found:
        yield found


@pytest.fixture
def account(request: pytest.FixtureRequest, programs: Path) -> Iterator[Account]:
    with lab_account(getattr(request, "param", ORDINARY), programs) as made:
        yield made


def list_skipped_claims(output: str) -> set[str]:
    return set(re.findall(r"^  NOT SHOWN (.*?): ", output, re.MULTILINE))


@pytest.mark.long
def test_lab_tour_without_root_falls_back_to_sqlite_if_etcd_is_too_old(account: Account) -> None:
    etcd = account.home / "bin" / "etcd"
    etcd.write_text("#!/bin/sh\necho 'etcd Version: 3.3.25'\n")
    etcd.chmod(0o755)
    done = account.lab("--auto")
    assert done.returncode == NOT_SHOWN, done.stdout + done.stderr
    text = " ".join(done.stdout.split())
    assert f"{etcd} cannot be used (etcd 3.3.25 is too old" in text
    assert list_skipped_claims(done.stdout) == {
        "two more managers join",
        "another manager takes over from the leader",
        "one manager of three accepts no change",
        "a mount of its own, with protecting options",
        "files under uids of their own",
        "isolation between blue and red",
        "blue cannot read red's private key",
    }
    assert re.search(r"were answered and 0 failed.* refused by red .* keys are not isolated", text)
    assert re.search(r"\$ findmnt .* FSTYPE tmpfs .* OK 4 checks held", text)
    assert re.search(r"store_record .*store\.db .* value \.{3}[0-9a-f]{60} ", text)
    assert "To see everything, run `" in text.partition("Stopping all processes")[2]
    assert "make " not in " ".join(re.findall(r"`[^`]*`", text))
    (page,) = re.findall(r"(\S+lab\.md)#take-the-tour", text)
    assert Path(page).is_file()
    assert account.find_leftovers() == []


@pytest.mark.long
def test_lab_tour_fits_the_screen_and_asks_no_questions_about_skipped_steps(account: Account):
    with account.take_tour() as (lab, seen):
        assert find_screen_faults(seen) == [], seen
    assert lab.returncode == NOT_SHOWN, seen
    assert [seen.count(f"\n{word}") for word in ("Your guess", "Answer", "Expected")] == [7, 7, 4]
    assert list_named_ideas(seen) == set(Idea)
    introduction = " ".join(seen.partition("\n── 1 ")[0].split())
    assert "To see isolation too, run `sudo " in introduction
    assert "To see the rest" not in seen, "the remedy is not repeated after each step"
    assert "unshare" not in seen
    assert account.find_leftovers() == []


def test_non_root_user_can_solve_a_lab_exercise_and_run_a_program_as_a_service(account: Account):
    line = account.lab("class", "add", "alice").stdout
    (account.home / "student.key").write_text(line)
    script = f"""
        grep -o '[^=]*$' shop/.env | sed 's/^/stored /'
        {task_named("move-it").solution}
        echo "read $(strongroom-agent exec --service shop -- cat /run/secrets/shop-password)"
        strongroom-agent exec --service nobody -- true
    """
    done = account.lab("task", "move-it", typed=script)
    assert done.returncode == DONE, done.stdout + done.stderr
    (stored,) = re.findall(r"^stored (\S+)$", done.stdout, re.MULTILINE)
    assert f"\nread {stored}\n" in done.stdout, done.stderr
    assert "no node of the lab has a service 'nobody'" in done.stderr
    assert account.find_leftovers() == []

    result = done.stdout.partition("CTFd:\n")[2].splitlines()[0]
    assert account.lab("class", "board", "-", typed=result).returncode == DONE
    export = account.home / "tasks.csv"
    export.touch(0o644)
    os.chown(export, ORDINARY, ORDINARY)
    exported = account.lab("class", "ctfd", export.name)
    assert "every student's flags" in exported.stderr
    assert result.split()[0] in export.read_text()
    assert stat.S_IMODE(export.stat().st_mode) == 0o600


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        ("--scenario failover", NOT_SHOWN, "the package is etcd-server"),
        ("task locked-quorum", NOT_SHOWN, THREE_MANAGERS),
        ("--engine etcd", UNUSABLE, "etcd is not installed"),
        ("bundle", UNUSABLE, "run `make lab ARGS=bundle` in a checkout"),
    ],
)
def test_lab_reports_missing_prerequisites_before_creating_files(
    account, words, code, text
) -> None:
    done = account.lab(*words.split())
    assert done.returncode == code
    assert text in " ".join((done.stdout + done.stderr).split())
    assert [path.name for path in account.home.iterdir()] == ["bin"]


@pytest.mark.parametrize(
    ("words", "env", "code"),
    [
        ("--scenario failover", {STARTED_BY: "make"}, DONE),
        ("--scenario failover", {STARTED_BY: "make", "CI": "true"}, NOT_SHOWN),
        ("task locked-quorum", {STARTED_BY: "make"}, NOT_SHOWN),  # 0 would mean "solved"
    ],
)
def test_skipped_lab_scenario_fails_the_make_target_only_in_ci(account, words, env, code):
    assert account.lab(*words.split(), **env).returncode == code


def test_lab_suggests_sudo_after_skipping_checks_that_need_root(account: Account) -> None:
    done = account.lab("--scenario", "hostile-app", "--auto", **{STARTED_BY: "make"})
    assert done.returncode == DONE, done.stdout
    assert bool(list_skipped_claims(done.stdout)) is True, done.stdout
    place = f"--runtime {account.place.layout.runtime} --port {account.place.port}"
    assert f'`sudo make lab ARGS="--scenario hostile-app {place}"`' in done.stdout.splitlines()[-1]
    assert "Expected result: On a real node, blue cannot get" in done.stdout


def test_lab_command_suggests_the_lab_container_image_if_the_lab_is_not_installed(account: Account):
    """Users meet this case in the manager's container image, which does not include the lab."""
    (lab,) = account.programs.parent.glob("lib/*/site-packages/strongroom/lab")
    removed = lab.rename(lab.with_name("removed"))
    try:
        done = account.lab("--scenario", "locked")
    finally:
        removed.rename(lab)
    assert done.returncode == UNUSABLE
    assert "use the lab image" in done.stderr


both_accounts = pytest.mark.parametrize(
    "account", [ORDINARY, ROOT], ids=["ordinary", "root"], indirect=True
)


@pytest.mark.long
@both_accounts
@pytest.mark.parametrize(
    "name",
    [scenario.name for scenario in SCENARIOS if scenario is not TOUR and not scenario.needs_etcd],
)
def test_every_scenario_runs_on_sqlite(account: Account, name: str) -> None:
    done = account.lab("--scenario", name, "--auto")
    assert done.returncode in {DONE, NOT_SHOWN}, done.stdout + done.stderr
    if account.uid == ROOT:
        assert done.stdout.count("  NOT SHOWN ") == done.stdout.count(THREE_MANAGERS)
    assert account.find_leftovers() == []


@pytest.mark.long
@both_accounts
@pytest.mark.parametrize("name", [task.name for task in TASKS if len(task.managers) <= 1])
def test_every_lab_exercise_can_be_solved_on_sqlite(account: Account, name: str) -> None:
    done = account.lab("task", name, typed=f"check\n{task_named(name).solution}")
    assert done.returncode == DONE, done.stdout + done.stderr
    assert done.stdout.count("Not solved yet") == 1
    assert account.find_leftovers() == []
