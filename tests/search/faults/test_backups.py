"""The checks of backups and of a restored cluster detect wrong results."""

from pathlib import Path

import pytest

from tests.search.faults.backups import Backup, Content
from tests.search.faults.checker import linearizable
from tests.search.faults.deliveries import held_file_faults, lost_list_faults
from tests.search.faults.history import Operation
from tests.search.faults.observer import Sight

KEY = "secret:s0"
PLACE = ("n1", "v0", "s0")


def write(action, mark, number, start, **more):
    return Operation(0, "c", KEY, action, mark, None, start, start + 1, "ok", "", number, **more)


def backup(number, mark, start=10.0):
    return Backup((Path("1.backup"),), start, start + 2, {KEY: Content(number, mark)})


HISTORY = (write("create", "a", 1, 0), write("rotate", "b", 2, 5), write("rotate", "c", 3, 11))


@pytest.mark.parametrize(
    ("number", "mark", "is_right"),
    [(2, "b", True), (3, "c", True), (1, "a", False), (2, "a", False), (None, "", False)],
)
def test_a_backup_has_what_was_acknowledged_before_it_began(number, mark, is_right):
    assert linearizable([*HISTORY, *backup(number, mark).reads()]) is is_right


def test_a_backup_has_nothing_that_was_written_after_its_end():
    assert not linearizable([*HISTORY, *backup(3, "c", start=7).reads()])


@pytest.mark.parametrize(("number", "is_right"), [(90, True), (3, False), (91, False)])
def test_a_restored_cluster_skips_the_numbers_of_lost_versions(number, is_right):
    history = [*backup(2, "b").inheritance(20), write("rotate", "d", number, 21, least=90)]
    assert linearizable(history) is is_right


@pytest.mark.parametrize(("mark", "is_right"), [("b", True), ("c", False)])
def test_a_restored_cluster_issues_the_value_of_its_backup(mark, is_right):
    history = [*backup(2, "b").inheritance(20), write("issue", "", None, 21, value=mark)]
    assert linearizable(history) is is_right


def test_a_file_changes_only_after_admission_and_only_if_the_backup_has_its_value():
    changed = [Sight(5.0, *PLACE, "b")]
    assert not list(held_file_faults(changed, {"n1": 4.0}, set()))
    for admitted_at in ({"n1": 6.0}, {}):
        (fault,) = held_file_faults(changed, admitted_at, set())
        assert "before its node was admitted" in fault
    (fault,) = held_file_faults([Sight(5.0, *PLACE, "")], {"n1": 4.0}, {PLACE})
    assert "no file, and had a value that the backup lacks" in fault


def test_the_list_of_lost_versions_has_no_more_and_no_less():
    def faults(*versions):
        held = [{"node": "n1", "version": version, "services": ["v0"]} for version in versions]
        rows = [{"secret": "s0", "held": held}]
        return " ".join(lost_list_faults(rows, {PLACE: ("s0", 3)}, backup(2, "b").has))

    assert not faults(3)
    assert "leaves version 3 of s0 in n1 v0 out" in faults(2)
    assert "names version 4 of s0 in n1 v0 wrongly" in faults(3, 4)
