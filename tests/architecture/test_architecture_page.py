"""docs/design/internals.md matches the tree: its layers and features, and named code."""

import re
import tomllib
from pathlib import Path

from tests.architecture.threat_rows import list_places
from tests.features.deletion import list_features, load_needs
from tests.support.pages import section

PAGE = "docs/design/internals.md"


def test_layers_on_the_page_are_those_of_the_contracts(root: Path) -> None:
    text = section(root, f"{PAGE}#layers")
    blocks = re.findall(r"^```text\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    drawn = [[line.partition("  ")[0] for line in block.splitlines()] for block in blocks]
    contracts = tomllib.loads((root / "pyproject.toml").read_text())["tool"]["importlinter"]
    assert drawn == [one["layers"] for one in contracts["contracts"] if one.get("exhaustive")]


def test_features_on_the_page_are_those_of_the_tree(root: Path) -> None:
    row = r"^\| `(\w+)` \| (?:cluster|agent|both) \|.*\|(.*)\|$"
    rows = dict(re.findall(row, (root / PAGE).read_text(), re.MULTILINE))
    assert set(rows) == list_features(root)
    needs = {(name, needed) for name in rows for needed in re.findall(r"\w+", rows[name])}
    assert needs == load_needs(root)


def test_code_that_guides_name_exists(root: Path) -> None:
    text = "".join((root / page).read_text() for page in (PAGE, "SECURITY.md", "CONTRIBUTING.md"))
    places = [one for one in list_places(text) if one.path.startswith(("agent/", "cluster/"))]
    assert places
    assert [one for one in places if not one.exists(root)] == []
