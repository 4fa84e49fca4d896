"""The paths of docs that earlier releases print still exist, or are listed as moved."""

import re
from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.harness.documentation.page_references import (
    find_printed_references,
    list_shipped_files,
    reference_exists,
)
from tests.harness.documentation.pages import read_section
from tests.harness.release.comparison import find_regressions
from tests.harness.release.releases import RELEASED

ROOT = Path(__file__).parents[3]


def find_printed(source):
    files = (file for file in list_shipped_files(source) if file.suffix != ".md")
    places = {place for file in files for place in find_printed_references(file)}
    # The lab composes the paths of its scenarios' pages.
    lab = "".join(file.read_text() for file in source.glob("lab/scenarios.py"))
    scenarios = re.findall(r'page="([\w-]+)(#[\w-]+)?', lab)
    return places | {f"docs/tutorial/{name}.md{anchor}" for name, anchor in scenarios}


@pytest.mark.parametrize("release", RELEASED, ids=str)
def test_doc_paths_printed_by_releases_exist_or_are_listed_as_moved(release):
    table = read_section(ROOT / "docs" / "how-to", "upgrade#moved-pages")
    listed = {f"docs/{place}*" for place in re.findall(r"`(\S+\.md\S*?)`", table)}
    printed = find_printed(release.source)
    assert printed
    gone = {place for place in printed if not reference_exists(ROOT, place)}
    assert [place for place in gone if not any(fnmatch(place, row) for row in listed)] == []


def test_release_compatibility_check_tolerates_a_changed_documentation_path_in_a_response():
    before = {"advice": ["reserve 1 node; see docs/old.md"]}
    assert not list(
        find_regressions(before, {"advice": ["reserve 1 node; see docs/new.md#section"]})
    )
    assert list(find_regressions(before, {"advice": ["reserve 2 node; see docs/old.md"]}))
    assert list(find_regressions(before, {"advice": ["reserve 1 node; see "]}))
