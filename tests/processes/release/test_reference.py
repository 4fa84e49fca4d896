"""No flag, route, setting or error code of a release is removed, and none becomes required."""

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.harness.release.offered import OFFERED, InterfaceItem
from tests.harness.release.releases import NEW, RELEASED, V1, V5, list_releases_up_to

_ROWS: Final = {
    # page of docs/reference: its rows, with a group for what a row belongs to, if it says so
    "cli.md": r"\| ()`(-[^|]*)` \|",  # flags, with their choices
    "api.md": r"\| (?:(\w+) \| )?`([A-Z]+ /\S+|\w+)` \|",  # routes, and the fields of bodies
    "config.md": r"\| ()(`\w+` \| [^|]*) \|",  # settings, with their flags
    "errors.md": r"\| [^`|]*()`\w+` \| (`\w+` \| \d+ \| \w+) \|",  # code, HTTP status, retryable
}
_INTERNAL: Final = {"--ends-with"}
"""Flags that 0.1.0 passed only to its own subprocesses."""


@pytest.mark.parametrize("page", _ROWS)
def test_everything_documented_in_the_reference_manual_of_0_1_0_still_exists(page: str) -> None:
    before, now = set(_parse_reference(page)), {item for item, _ in OFFERED[page]()}
    assert before
    assert {item for item in before - now if item.name not in _INTERNAL} == set()


@pytest.mark.parametrize("page", ["cli.md", "api.md", "config.md"])
def test_no_flag_field_or_setting_became_required_since_0_1_0(page: str) -> None:
    places = {item.place for item in _parse_reference(page)}
    before = set(_parse_reference(page, "required"))
    now = {item for item, required in OFFERED[page]() if required}
    assert before
    assert {item for item in now - before if item.place in places} == set()


@pytest.fixture(scope="module", params=RELEASED[1:], ids=str)
def offered(request: pytest.FixtureRequest) -> dict[str, dict[InterfaceItem, bool]]:
    """The flags, API routes, settings and error codes that one published release offers.

    The result maps each page of the reference manual to its items, and each item to whether users
    are required to supply it.
    """
    release = request.param
    module = "tests.release" if release in list_releases_up_to(V5) else "tests.harness.release"
    program = (
        # It imports pytest, which only today's environment has; the release's packages come first.
        f"import sys; sys.path.append({str(Path(pytest.__file__).parents[1])!r}); "
        f"import json, strongroom; from {module}.offered import OFFERED; "
        "print(json.dumps([strongroom.__file__, {k: list(f()) for k, f in OFFERED.items()}]))"
    )
    done = subprocess.run(
        [release.program("python"), "-c", program],
        cwd=release.source,
        capture_output=True,
        check=True,
    )
    source, pages = json.loads(done.stdout)
    assert source.startswith(str(release.source))
    return {
        page: {InterfaceItem(*item): needed for item, needed in rows}
        for page, rows in pages.items()
    }


@pytest.mark.parametrize("page", OFFERED)
def test_no_option_of_an_earlier_release_has_been_removed_or_made_mandatory(
    offered: dict[str, dict[InterfaceItem, bool]], page: str
) -> None:
    before, now = offered[page], dict(OFFERED[page]())
    places = {item.place for item in before}
    assert before
    assert before.keys() - now.keys() == set()
    required = {item for item, needed in now.items() if needed and item.place in places}
    assert {item for item in required if not before.get(item)} == set()


def test_stored_openapi_copy_matches_latest_release() -> None:
    """The latest release's OpenAPI document is checked in, so that tests need no git history.

    `tests/unit/tools/test_api_compatibility.py` reads it.
    """
    released = RELEASED[-1].source / "docs" / "reference" / "openapi.json"
    assert (NEW.source / "tests/harness/release/openapi.json").read_bytes() == released.read_bytes()


def _parse_reference(page: str, word: str = "") -> Iterator[InterfaceItem]:
    """Yield the flags, routes, settings or error codes on `page` of the 0.1.0 reference manual.

    If `word` is given, only the table rows that contain it are read.
    """
    heading = ""
    for line in (V1.source / "docs" / "reference" / page).read_text().splitlines():
        if line.startswith("## "):
            heading = line.removeprefix("## ") if page != "api.md" else ""
        row = re.match(_ROWS[page], line)
        if row is None or word not in line:
            continue
        place = row[1] or heading
        if page != "cli.md":
            yield InterfaceItem(place, row[2])
        elif heading:
            yield from _parse_flags(heading, row[2])


def _parse_flags(place: str, text: str) -> Iterator[InterfaceItem]:
    """Yield the flags of the command `place` that appear in `text`, a cell of the CLI reference.

    For `--flag {a,b}`, the results are `--flag`, `--flag a` and `--flag b`.
    """
    flags, _, choices = text.partition(" {")
    for flag in re.findall(r"(?<![\w-])--?[a-z][a-z-]*", flags):
        yield InterfaceItem(place, flag)
        for choice in filter(None, choices.strip("}").split(",")):
            yield InterfaceItem(place, f"{flag} {choice}")
