"""Every threat has a control: a test whose attack succeeds once the protection is disabled."""

import ast
from pathlib import Path

import pytest

from tests.harness.security.controls import Control, find_controls, find_controls_in
from tests.harness.security.threat_rows import Place, Row, parse_threat_rows


@pytest.fixture(scope="module")
def threats(root: Path) -> dict[str, Row]:
    return {
        row.threat_id: row
        for row in parse_threat_rows((root / "docs/design/threats.md").read_text())
    }


@pytest.fixture(scope="module")
def marked(root: Path) -> list[Control]:
    return find_controls(root / "tests")


def test_every_threat_has_a_test_that_attacks_with_and_without_the_protection(
    threats: dict[str, Row], marked: list[Control]
):
    """For a new threat, mark a test with `@pytest.mark.control("T-NN", without="path::symbol")`.

    The test must show that the attack fails, and that it succeeds once that symbol is patched away.
    """
    having = {control.threat_id for control in marked}
    assert set(threats) - having == set()
    assert having - set(threats) == set(), "controls of rows that do not exist"


def test_protection_disabled_by_each_attack_test_is_listed_in_the_threat_model(
    root: Path, threats: dict[str, Row], marked: list[Control]
) -> None:
    stray = [
        f"{control.test.path}::{control.test.symbol}: "
        f"{control.without} is none of {control.threat_id}'s"
        for control in marked
        if control.without not in threats[control.threat_id].mechanisms
        or not control.without.exists(root)
    ]
    assert stray == []


def test_each_attack_test_that_disables_a_protection_has_at_least_two_assertions(
    marked: list[Control],
):
    """One assertion must check an attack with its protection enabled, and one with it disabled."""
    assert [
        f"{control.test.path}::{control.test.symbol}" for control in marked if control.asserts < 2
    ] == []


def test_scan_for_attack_tests_ignores_pytest_markers_on_helper_functions() -> None:
    module = ast.parse(
        "@pytest.mark.control('T-01', without='a/b.py::c')\n"
        "def test_a():\n    assert x\n    with pytest.raises(E): y\n"
        "@pytest.mark.control('T-02', without='a/b.py')\ndef helper(): ...\n"
    )
    (found,) = find_controls_in(module, "tests/x.py")
    assert found == Control("T-01", Place("a/b.py", "c"), Place("tests/x.py", "test_a"), 2)


@pytest.mark.parametrize(
    "mark", ["control('T-01')", "control('T-01', 'x')", "control(without='x')"]
)
def test_pytest_marker_of_an_attack_test_must_specify_the_threat_and_disabled_protection(mark: str):
    with pytest.raises(ValueError, match="a control reads"):
        find_controls_in(ast.parse(f"@pytest.mark.{mark}\ndef test_a(): ...\n"), "tests/x.py")
