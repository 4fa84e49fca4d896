"""Each threat in threats.md cites existing protective code, and has a test marked with its id."""

import ast
from pathlib import Path

import pytest

from tests.harness.security.threat_rows import (
    Place,
    Row,
    find_threat_marks,
    find_threat_marks_in,
    parse_threat_rows,
)


@pytest.fixture(scope="module")
def threats(root: Path) -> list[Row]:
    """Return the rows of the threat model."""
    return parse_threat_rows((root / "docs/design/threats.md").read_text())


def test_each_threat_has_its_own_number(threats: list[Row]) -> None:
    ids = [row.threat_id for row in threats]
    assert ids, "docs/design/threats.md has no rows"
    assert sorted(ids) == sorted(set(ids))


def test_threats_are_in_order_of_number_within_each_section(root: Path) -> None:
    for section in (root / "docs/design/threats.md").read_text().split("\n## "):
        numbers = [int(row.threat_id.removeprefix("T-")) for row in parse_threat_rows(section)]
        assert numbers == sorted(numbers)


def test_every_documented_threat_cites_protective_code_that_exists(root: Path, threats: list[Row]):
    without = [row.threat_id for row in threats if not row.mechanisms]
    assert without == [], "name the file of the mechanism in backquotes"
    missing = [
        f"{row.threat_id}: {place}"
        for row in threats
        for place in row.places
        if not place.exists(root)
    ]
    assert missing == []


def test_documented_threat_ids_match_the_pytest_threat_markers(root: Path, threats: list[Row]):
    marked = find_threat_marks(root / "tests")
    ids = {row.threat_id for row in threats}
    assert ids - set(marked) == set(), "rows that no test is marked with"
    assert set(marked) - ids == set(), "tests marked with a row that does not exist"


def test_threat_table_parser_extracts_the_threat_id_and_the_cited_code_locations() -> None:
    mechanism = "`cluster/pki/tls.py::server_context`, `agent/main.py`"
    (row,) = parse_threat_rows(
        f"| id | claim |\n|---|---|\n| T-07 | claim | {mechanism} | `tests/x/y.py` |\n"
    )
    assert row.threat_id == "T-07"
    assert row.mechanisms == (
        Place("cluster/pki/tls.py", "server_context"),
        Place("agent/main.py", None),
    )


def test_threat_model_check_detects_a_reference_to_a_missing_file_or_symbol(root: Path) -> None:
    assert Place("cluster/host/system.py", "Clock").exists(root)
    assert not Place("cluster/host/system.py", "NoSuchClock").exists(root)
    assert not Place("cluster/nowhere.py", None).exists(root)


def test_threat_markers_are_collected_from_functions_modules_and_parametrized_cases() -> None:
    module = ast.parse(
        "pytestmark = pytest.mark.threat('T-01')\n"
        "@pytest.mark.threat('T-02')\ndef test_a(): ...\n"
        "cases = [pytest.param(1, marks=pytest.mark.threat('T-03'))]\n"
    )
    assert find_threat_marks_in(module) == {"T-01", "T-02", "T-03"}
