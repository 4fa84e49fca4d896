"""The paths of docs that earlier releases print still exist, or are listed as moved."""

import re
from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.harness.documentation.page_references import place_exists, printed_places, shipped_files
from tests.harness.documentation.pages import section
from tests.harness.release.comparison import lost
from tests.harness.release.releases import RELEASED

ROOT = Path(__file__).parents[3]


def find_printed(source):
    files = (file for file in shipped_files(source) if file.suffix != ".md")
    places = {place for file in files for place in printed_places(file)}
    # The lab composes the paths of its scenarios' pages.
    lab = "".join(file.read_text() for file in source.glob("lab/scenarios.py"))
    scenarios = re.findall(r'page="([\w-]+)(#[\w-]+)?', lab)
    return places | {f"docs/tutorial/{name}.md{anchor}" for name, anchor in scenarios}


@pytest.mark.parametrize("release", RELEASED, ids=str)
def test_doc_paths_printed_by_releases_exist_or_are_listed_as_moved(release):
    table = section(ROOT / "docs" / "how-to", "upgrade#moved-pages")
    listed = {f"docs/{place}*" for place in re.findall(r"`(\S+\.md\S*?)`", table)}
    printed = find_printed(release.source)
    assert printed
    gone = {place for place in printed if not place_exists(ROOT, place)}
    assert [place for place in gone if not any(fnmatch(place, row) for row in listed)] == []


def test_response_comparison_ignores_only_changed_doc_path():
    before = {"advice": ["reserve 1 node; see docs/old.md"]}
    assert not list(lost(before, {"advice": ["reserve 1 node; see docs/new.md#section"]}))
    assert list(lost(before, {"advice": ["reserve 2 node; see docs/old.md"]}))
    assert list(lost(before, {"advice": ["reserve 1 node; see "]}))
