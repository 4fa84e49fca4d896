"""The introductory lesson works with etcd but without root, as in a student's container.

tests/systems/containers/test_lab_image.py runs the lessons in a real container.
"""

import re
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.lab.runtime.stage import Idea
from strongroom.lab.tasks.registry import task_named
from tests.harness.browser.chromium import chromium_tab
from tests.harness.clusters.dev import NO_NAMESPACES
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.servers.etcd_cluster import require_etcd
from tests.harness.training.lab_account import ORDINARY, ROOT, Account, install_lab, lab_account
from tests.harness.training.lessons import (
    FIVE_IDEAS,
    HANDOUT,
    find_isolation_claims,
    list_exercises,
)
from tests.harness.training.tour import find_screen_faults, list_named_ideas, split_steps

DONE, NOT_SHOWN = 0, 3


@pytest.fixture(scope="module")
def programs() -> Iterator[Path]:
    with install_lab() as found:
        yield found


@pytest.fixture
def student(programs: Path) -> Iterator[Account]:
    with lab_account(ORDINARY, programs) as account:
        shutil.copy(require_etcd(), account.home / "bin" / "etcd")
        yield account


@pytest.mark.needs_root
def test_documented_check_of_a_students_machine_passes_without_root(student: Account) -> None:
    _load, check = read_page_commands("teach-a-class#the-students-check")
    done = student.lab(*check.partition(" strongroom lab ")[2].split())
    assert done.returncode == DONE, done.stdout + done.stderr
    table = done.stdout.partition("What was observed")[2]
    assert len(re.findall(r"(?m)  \d+ OK$", table)) == 4, table


@pytest.mark.needs_root
def test_tour_without_root_covers_every_topic_but_does_not_claim_to_isolate_services(
    student: Account,
):
    with student.take_tour() as (lab, seen):
        assert find_screen_faults(seen) == [], seen
    assert lab.returncode == NOT_SHOWN, seen
    assert list_named_ideas(seen) == set(Idea)
    skipped_steps = [screen.split()[1] for screen in split_steps(seen) if "Expected" in screen]
    assert skipped_steps == ["4"]
    observed = "\n".join(screen.partition("Expected answer")[0] for screen in split_steps(seen))
    shown = re.sub(r"(?m)^  NOT SHOWN .*\n(?: {12}.*\n)*", "", observed)
    assert find_isolation_claims(shown) == []


@pytest.mark.needs_root
@pytest.mark.parametrize("name", list_exercises(FIVE_IDEAS))
def test_exercise_is_solvable_without_root_and_warns_that_services_are_not_isolated(student, name):
    done = student.lab("task", name, typed=f"check\n{task_named(name).solution}")
    assert done.returncode == DONE, done.stdout + done.stderr
    assert done.stdout.count("Not solved yet") == 1
    assert "services are not isolated" in done.stdout
    assert find_isolation_claims(done.stdout) == []


@pytest.mark.needs_root
@pytest.mark.parametrize("rights", ["root", "ordinary", "no user namespaces"])
def test_example_command_at_the_end_of_the_env_import_exercise_works(programs, rights):
    (command,) = re.findall(r"`(.*?)`", " ".join(task_named("move-it").lesson.split()))
    script = f"""
        strongroom secret import shop/.env
        strongroom service create shop --secret source=shop-password,target=login
        rm shop/.env
        {command} && echo it works
    """
    is_refused = rights == "no user namespaces"
    with lab_account(ORDINARY if rights == "ordinary" else ROOT, programs) as account:
        limited = replace(account, before=NO_NAMESPACES if is_refused else ())
        done = limited.lab("task", "move-it", typed=script)
    assert done.returncode == DONE, done.stdout + done.stderr
    assert "\nlogin\nit works\n" in done.stdout, done.stderr
    assert ("allows no user namespace" in done.stderr) is is_refused


@pytest.mark.needs_root
def test_example_commands_in_the_student_handout_work(student: Account) -> None:
    script = "\n".join(re.findall(r"<dt><code>(.*?)</code>", HANDOUT.read_text()))
    for word, name in {"SECRET": "red-password", "SERVICE": "twitter", "NODE": "node2"}.items():
        script = script.replace(word, name)
    script += "\nstrongroom-agent exec --service red -- strongroom-agent get -n red-password"
    script += "\nstrongroom service ps twitter | grep ^node1 && echo it works"
    done = student.lab("task", "stolen-node", typed=f"set -e\n{script}")
    assert re.search(r"\nTr0ub%dor\nnode1.*\nit works\n", done.stdout), done.stdout + done.stderr
    assert "still a member" not in done.stdout


def test_student_handout_fits_two_pages_on_both_a4_and_letter_paper(tmp_path: Path) -> None:
    with chromium_tab(tmp_path / "profile") as tab:
        tab.open(HANDOUT.as_uri())
        tab.wait_for("document.readyState === 'complete' && !!document.querySelector('svg')")
        for paper in ((8.27, 11.69), (8.5, 11)):
            assert len(re.findall(rb"/Type /Page\b", tab.print_pdf(*paper))) == 2, paper
        assert tab.errors == []
        assert tab.find_accessibility_violations() == []
