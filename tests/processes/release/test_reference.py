"""No flag, route, setting or error code of the previous release is removed or made required."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.harness.release.offered import OFFERED, InterfaceItem
from tests.harness.release.releases import NEW, PREVIOUS

REMOVED = {InterfaceItem(f"strongroom project {verb}", "--open") for verb in ("create", "update")}
REMOVED |= {InterfaceItem("", "HEAD /openapi.json")}
"""The intended removals since the last release. The changelog has an upgrade step for each."""
UNLISTED = {InterfaceItem("strongroom token create", "--role node")}
"""Still accepted, but not among the flag's choices; tests/rules/test_spellings.py parses it."""
RENAMED = {
    "strongroom node label": "strongroom node update",
    "MarkedSecret": "ImportedSecret",
    "MarkedSecrets": "ImportedSecrets",
    "MarkedValue": "ImportedValue",
    "MarkedValues": "ImportedValues",
    "MarkedName": "ComparedValue",
    "MarkedNames": "Comparisons",
}
"""Today's names of commands, whose old names still parse, and of bodies, which are not sent."""


@pytest.fixture(scope="module")
def offered() -> dict[str, dict[InterfaceItem, bool]]:
    """The flags, API routes, settings and error codes that the previous release offers.

    The result maps each page of the reference manual to its items, and each item to whether users
    are required to supply it.
    """
    program = (
        # It imports pytest, which only today's environment has; the release's packages come first.
        f"import sys; sys.path.append({str(Path(pytest.__file__).parents[1])!r}); "
        "import json, strongroom; from tests.harness.release.offered import OFFERED; "
        "print(json.dumps([strongroom.__file__, {k: list(f()) for k, f in OFFERED.items()}]))"
    )
    done = subprocess.run(
        [PREVIOUS.program("python"), "-c", program],
        cwd=PREVIOUS.source,
        capture_output=True,
        check=True,
    )
    source, pages = json.loads(done.stdout)
    assert source.startswith(str(PREVIOUS.source))
    return {
        page: {
            InterfaceItem(RENAMED.get(place, place), name): needed for (place, name), needed in rows
        }
        for page, rows in pages.items()
    }


@pytest.mark.parametrize("page", OFFERED)
def test_no_option_of_the_previous_release_has_been_removed_or_made_mandatory(
    offered: dict[str, dict[InterfaceItem, bool]], page: str
) -> None:
    before, now = offered[page], dict(OFFERED[page]())
    places = {item.place for item in before}
    assert before
    assert before.keys() - now.keys() - REMOVED - UNLISTED == set()
    required = {item for item, needed in now.items() if needed and item.place in places}
    assert {item for item in required if not before.get(item)} == set()


def test_stored_openapi_copy_matches_latest_release() -> None:
    """The latest release's OpenAPI document is checked in, so that tests need no git history.

    `tests/unit/tools/test_api_compatibility.py` reads it.
    """
    released = PREVIOUS.source / "docs" / "reference" / "openapi.json"
    assert (NEW.source / "tests/harness/release/openapi.json").read_bytes() == released.read_bytes()
