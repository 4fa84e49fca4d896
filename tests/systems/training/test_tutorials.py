"""Each scenario of the lab runs, and its section of the manual tells what is to be seen."""

import re
import shlex
import signal
import subprocess
from collections.abc import Iterator

import pytest

from strongroom.lab.machine.layout import MARKER
from strongroom.lab.scenarios import SCENARIOS, TOUR, Scenario
from tests.harness.documentation.pages import section
from tests.harness.training.lab_place import PATIENCE_S, REPOSITORY, Place, lab_place

SHOWN_PORT = 17_440
"""The pages show the lab at its default place."""
OTHERS = [pytest.param(one, id=one.name) for one in SCENARIOS if one is not TOUR]


@pytest.fixture
def place() -> Iterator[Place]:
    with lab_place() as made:
        yield made


def blocks(page: str, kind: str) -> list[str]:
    """Return the fenced blocks of a kind, of a page or a section."""
    text = section(REPOSITORY, page)
    return re.findall(rf"```{kind}\n(.*?)```", text, re.DOTALL)


def typed(page: str) -> list[tuple[str, str]]:
    """Return each command that a page has its reader type, and what it says will appear."""
    commands = []
    for block in blocks(page, "console"):
        for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            command, _, output = part.partition("\n")
            commands.append((command, output))
    return commands


def plain(text: str, place: Place | None = None) -> str:
    """Return a line without what differs between two runs: places, numbers, times, spaces."""
    if place is not None:
        text = text.replace(str(place.layout.runtime), "/run/strongroom-lab")
        text = text.replace(str(place.layout.state), ".lab")
    text = re.sub(r"\b[A-Z][a-z]{2} +\d+ \d\d:\d\d\b", "DATE", text)
    text = re.sub(r"\b[0-9.]+ m?s\b", "TIME", text)
    text = re.sub(r"\b(?!40[013]\b|200\b)\d{3,}\b", "N", text)
    text = re.sub(r"(request ids|total|campaigns): \d+", r"\1: N", text)
    return " ".join(text.split())


def missing_line(excerpts: list[str], output: list[str]) -> str:
    """Return the first line of the excerpts that is not in the output where it should be."""
    rest = iter(output)
    for excerpt in excerpts:
        for line in excerpt.splitlines():
            wanted = plain(line)
            if wanted != "..." and not any(wanted == seen for seen in rest):
                return line
    return ""


def in_place(command: str, place: Place) -> str:
    """Return a command of a page so that it means this test's lab."""
    lab = shlex.join(place.command())
    return command.replace("strongroom lab ", f"{lab} ")


def run_typed(command: str, place: Place) -> str:
    script = f". {place.layout.state}/env; {in_place(command, place)}"
    done = subprocess.run(
        ["sh", "-c", script],
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        cwd=REPOSITORY,
        check=False,
    )
    return done.stdout


@pytest.mark.needs_root
@pytest.mark.parametrize("scenario", OTHERS)
def test_scenario_shows_what_its_page_tells(place: Place, scenario: Scenario) -> None:
    """All observations hold, each quoted line appears in its order, each command does as quoted."""
    page = scenario.tutorial
    (start, _), *others = typed(page)
    assert start == f"strongroom lab --scenario {scenario.name}"
    words = [*shlex.split(in_place(start, place)), "--auto", "--stay-up"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as lab:
        assert lab.stdout is not None
        output = []
        for line in lab.stdout:
            output.append(line)
            if "stays up until" in line:
                break
        told = [run_typed(command, place) for command, _ in others]
        lab.send_signal(signal.SIGTERM)
        lab.stdout.read()
        assert lab.wait(PATIENCE_S) == 0, "".join(output)
    assert told == [expected for _, expected in others]
    assert missing_line(blocks(page, "text"), [plain(line, place) for line in output]) == ""
    assert "NOT SHOWN" not in "".join(output)
    assert not re.findall(r"every s:|login not checked| --key-file", "".join(output))
    assert place.left_behind() == []
    assert {one.name for one in place.layout.state.iterdir()} == {"logs", MARKER}


def test_every_scenario_has_a_page_and_every_page_a_scenario() -> None:
    told = (REPOSITORY / "docs" / "tutorial" / "scenarios.md").read_text()
    for scenario in set(SCENARIOS) - {TOUR}:
        assert section(REPOSITORY, scenario.tutorial), scenario.name
        link = scenario.tutorial.removeprefix("docs/tutorial/scenarios.md").replace("docs/", "../")
        assert f"({link})" in told, scenario.name


@pytest.mark.parametrize(
    ("excerpt", "missing"),
    [
        ("a 12 ms\n...\nc 4711", ""),
        ("c 4711\na 12 ms", "a 12 ms"),
        ("x 403", "x 403"),
        ("b", ""),
    ],
)
def test_line_that_a_page_makes_up_is_found(excerpt: str, missing: str) -> None:
    output = ["a 7 ms", "b", "x 200", "c 815"]
    assert missing_line([excerpt], [plain(line) for line in output]) == missing
