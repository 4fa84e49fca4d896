"""The architecture docs agree with the source code on layers, features, symbols and tour steps."""

import re
import tomllib
from collections import defaultdict
from pathlib import Path

from strongroom.lab.runtime.stage import Idea
from strongroom.lab.scenarios import TOUR
from tests.harness.documentation.pages import make_anchor, read_section
from tests.harness.security.controls import find_controls
from tests.harness.security.threat_rows import list_places
from tests.systems.features.deletion import list_features, load_needs

PAGE = "docs/design/internals.md"
HOW_IT_WORKS = "docs/explanation/architecture.md"


def test_documented_layers_match_import_linter_contracts(root: Path) -> None:
    text = read_section(root, f"{PAGE}#layers")
    blocks = re.findall(r"^```text\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    drawn = [[line.partition("  ")[0] for line in block.splitlines()] for block in blocks]
    contracts = tomllib.loads((root / "pyproject.toml").read_text())["tool"]["importlinter"]
    layers = {
        contract["containers"][0]: contract["layers"]
        for contract in contracts["contracts"]
        if "layers" in contract
    }
    assert drawn == [layers["strongroom.cluster"], layers["strongroom.agent"]]


def test_architecture_docs_list_every_feature_package_with_its_dependencies(root: Path) -> None:
    row = r"^\| `(\w+)` \| (?:cluster|agent|both) \|.*\|(.*)\|$"
    rows = dict(re.findall(row, (root / PAGE).read_text(), re.MULTILINE))
    assert set(rows) == list_features(root)
    needs = {(name, needed) for name in rows for needed in re.findall(r"\w+", rows[name])}
    assert needs == load_needs(root)


def test_files_and_symbols_cited_in_guides_exist(root: Path) -> None:
    pages = [PAGE, HOW_IT_WORKS, "SECURITY.md", "CONTRIBUTING.md"]
    pages += [f"docs/design/{name}.md" for name in ("reading-path", "changing", "testing")]
    text = "".join((root / page).read_text() for page in pages)
    places = [place for place in list_places(text) if place.path.startswith(("agent/", "cluster/"))]
    assert places
    assert [place for place in places if not place.exists(root)] == []


def test_files_and_tests_cited_in_the_trusted_computing_base_page_exist(root: Path) -> None:
    text = (root / "docs/design/trusted-base.md").read_text()
    assert [place for place in list_places(text) if not place.exists(root)] == []
    rows = [line for line in text.splitlines() if line.startswith(("| `cluster/", "| `agent/"))]
    assert rows
    assert [row for row in rows if not re.search(r"`tests/\S+::test_\w+` \|$", row)] == []


def test_trusted_computing_base_page_cites_a_test_for_each_source_file_that_it_lists(root: Path):
    """Some tests disable a protection to show that it is needed.

    Such a test may be cited as evidence only for the file that contains that protection.
    """
    taken_away = defaultdict(set)
    for control in find_controls(root / "tests"):
        taken_away[control.test].add(control.without.path)
    text = (root / "docs/design/trusted-base.md").read_text()
    unshown = []
    for row in re.findall(r"(?m)^\| `(?:cluster|agent)/.*", text):
        file, *named = list_places(row)
        tests = [place for place in named if place.path.startswith("tests/")]
        if all(test in taken_away and file.path not in taken_away[test] for test in tests):
            unshown.append(file.path)
    assert unshown == []


def test_architecture_page_cites_the_lab_tour_steps_that_show_each_design_idea(root: Path) -> None:
    ideas = re.findall(r"(?m)^### (.*)", read_section(root, f"{HOW_IT_WORKS}#the-five-ideas"))
    assert ideas == [idea[0].upper() + idea[1:] for idea in Idea]
    for idea in Idea:
        text = read_section(root, f"{HOW_IT_WORKS}#{make_anchor(idea)}")
        assert re.findall(r'step (\d+),\s+"([^"]+)"', text) == [
            (str(number), step.title)
            for number, step in enumerate(TOUR.steps, start=1)
            if idea in step.question.ideas
        ]
