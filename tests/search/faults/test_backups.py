"""The checks of backups and of a restored cluster detect wrong results."""

from pathlib import Path

import pytest

from tests.search.faults.backups import Backup, Content
from tests.search.faults.checker import is_linearizable
from tests.search.faults.deliveries import check_held_files, check_lost_list
from tests.search.faults.history import Operation
from tests.search.faults.observer import FileChange

KEY = "secret:s0"
PLACE = ("n1", "v0", "s0")


def build_operation(action, mark, number, start, **more):
    return Operation(0, "c", KEY, action, mark, None, start, start + 1, "ok", "", number, **more)


def build_backup(number, mark, start=10.0):
    return Backup((Path("1.backup"),), start, start + 2, {KEY: Content(number, mark)})


HISTORY = (
    build_operation("create", "a", 1, 0),
    build_operation("rotate", "b", 2, 5),
    build_operation("rotate", "c", 3, 11),
)


@pytest.mark.parametrize(
    ("number", "mark", "is_right"),
    [(2, "b", True), (3, "c", True), (1, "a", False), (2, "a", False), (None, "", False)],
)
def test_checker_requires_a_backup_to_contain_writes_acknowledged_before_it_began(
    number, mark, is_right
):
    assert is_linearizable([*HISTORY, *build_backup(number, mark).as_reads()]) is is_right


def test_checker_rejects_backup_containing_a_write_made_after_it_ended():
    assert not is_linearizable([*HISTORY, *build_backup(3, "c", start=7).as_reads()])


@pytest.mark.parametrize(("number", "is_right"), [(90, True), (3, False), (91, False)])
def test_restored_cluster_must_not_reuse_version_numbers_assigned_after_the_backup(
    number, is_right
):
    history = [
        *build_backup(2, "b").as_initial_operations(20),
        build_operation("rotate", "d", number, 21, least=90),
    ]
    assert is_linearizable(history) is is_right


@pytest.mark.parametrize(("mark", "is_right"), [("b", True), ("c", False)])
def test_restored_cluster_must_deliver_the_secret_value_from_its_backup(mark, is_right):
    history = [
        *build_backup(2, "b").as_initial_operations(20),
        build_operation("issue", "", None, 21, value=mark),
    ]
    assert is_linearizable(history) is is_right


def test_checker_reports_secret_files_that_change_after_a_restore_without_admin_approval():
    changed = [FileChange(5.0, *PLACE, "b")]
    assert not list(check_held_files(changed, {"n1": 4.0}, set()))
    for admitted_at in ({"n1": 6.0}, {}):
        (fault,) = check_held_files(changed, admitted_at, set())
        assert "before its node was admitted" in fault
    (fault,) = check_held_files([FileChange(5.0, *PLACE, "")], {"n1": 4.0}, {PLACE})
    assert "no file, and had a value that the backup lacks" in fault


def test_checker_reports_errors_in_the_list_of_secret_versions_missing_from_a_backup():
    def faults(*versions):
        held = [{"node": "n1", "version": version, "services": ["v0"]} for version in versions]
        rows = [{"secret": "s0", "held": held}]
        return " ".join(check_lost_list(rows, {PLACE: ("s0", 3)}, build_backup(2, "b").has))

    assert not faults(3)
    assert "leaves version 3 of s0 in n1 v0 out" in faults(2)
    assert "names version 4 of s0 in n1 v0 wrongly" in faults(3, 4)
