"""Nothing that an earlier release offered is gone, and nothing new has to be given."""

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.harness.release.offered import OFFERED, Offered
from tests.harness.release.releases import NEW, RELEASED, V1, V5, up_to

_ROWS: Final = {
    # page of docs/reference: its rows, with a group for what a row belongs to, if it says so
    "cli.md": r"\| ()`(-[^|]*)` \|",  # flags, with their choices
    "api.md": r"\| (?:(\w+) \| )?`([A-Z]+ /\S+|\w+)` \|",  # routes, and the fields of bodies
    "config.md": r"\| ()(`\w+` \| [^|]*) \|",  # settings, with their flags
    "errors.md": r"\| [^`|]*()`\w+` \| (`\w+` \| \d+ \| \w+) \|",  # code, HTTP status, retryable
}
_INTERNAL: Final = {"--ends-with"}
"""Flags that 0.1.0 gave to itself alone."""


@pytest.mark.parametrize("page", _ROWS)
def test_nothing_of_the_reference_is_gone(page: str) -> None:
    before, now = set(_listed(page)), {one for one, _ in OFFERED[page]()}
    assert before
    assert {one for one in before - now if one.name not in _INTERNAL} == set()


@pytest.mark.parametrize("page", ["cli.md", "api.md", "config.md"])
def test_what_0_1_0_did_not_ask_for_may_be_left_out(page: str) -> None:
    places = {one.place for one in _listed(page)}
    before = set(_listed(page, "required"))
    now = {one for one, required in OFFERED[page]() if required}
    assert before
    assert {one for one in now - before if one.place in places} == set()


@pytest.fixture(scope="module", params=RELEASED[1:], ids=str)
def offered(request: pytest.FixtureRequest) -> dict[str, dict[Offered, bool]]:
    """What `offered.py` of a release finds in its code, with whether it has to be given."""
    release = request.param
    module = "tests.release" if release in up_to(V5) else "tests.harness.release"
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
    return {page: {Offered(*one): needed for one, needed in rows} for page, rows in pages.items()}


@pytest.mark.parametrize("page", OFFERED)
def test_nothing_of_a_release_is_gone_and_nothing_more_is_required(
    offered: dict[str, dict[Offered, bool]], page: str
) -> None:
    before, now = offered[page], dict(OFFERED[page]())
    places = {one.place for one in before}
    assert before
    assert before.keys() - now.keys() == set()
    required = {one for one, needed in now.items() if needed and one.place in places}
    assert {one for one in required if not before.get(one)} == set()


def test_the_api_is_compared_with_that_of_the_last_release() -> None:
    """`tests/unit/tools/test_api_compatibility.py` reads the copy, so that it needs no history."""
    released = RELEASED[-1].source / "docs" / "reference" / "openapi.json"
    assert (NEW.source / "tests/harness/release/openapi.json").read_bytes() == released.read_bytes()


def _listed(page: str, word: str = "") -> Iterator[Offered]:
    """Yield what a page of 0.1.0 lists in rows that contain `word`."""
    heading = ""
    for line in (V1.source / "docs" / "reference" / page).read_text().splitlines():
        if line.startswith("## "):
            heading = line.removeprefix("## ") if page != "api.md" else ""
        row = re.match(_ROWS[page], line)
        if row is None or word not in line:
            continue
        place = row[1] or heading
        if page != "cli.md":
            yield Offered(place, row[2])
        elif heading:
            yield from _flags(heading, row[2])


def _flags(place: str, text: str) -> Iterator[Offered]:
    """Yield the flags of a row, and the values that they take one of."""
    flags, _, choices = text.partition(" {")
    for flag in re.findall(r"(?<![\w-])--?[a-z][a-z-]*", flags):
        yield Offered(place, flag)
        for choice in filter(None, choices.strip("}").split(",")):
            yield Offered(place, f"{flag} {choice}")
