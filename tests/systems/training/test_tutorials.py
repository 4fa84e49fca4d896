"""Each lab scenario runs, and prints the output that its tutorial shows."""

import re
import shlex
import signal
import subprocess
from collections.abc import Iterator

import pytest

from strongroom.lab.machine.layout import MARKER
from strongroom.lab.scenarios import SCENARIOS, TOUR, Scenario
from tests.harness.documentation.pages import read_section
from tests.harness.training.lab_place import REPOSITORY, TIMEOUT_S, LabSandbox, create_lab_sandbox

SHOWN_PORT = 17_440
"""The lab's default port, which the tutorials show."""
OTHERS = [
    pytest.param(scenario, id=scenario.name) for scenario in SCENARIOS if scenario is not TOUR
]


@pytest.fixture
def place() -> Iterator[LabSandbox]:
    with create_lab_sandbox() as made:
        yield made


def list_blocks(page: str, kind: str) -> list[str]:
    """Return the code blocks with the language `kind` from a page or section of the manual."""
    text = read_section(REPOSITORY, page)
    return re.findall(rf"```{kind}\n(.*?)```", text, re.DOTALL)


def list_commands(page: str) -> list[tuple[str, str]]:
    """Return (command, expected output) for each command in a page's console blocks."""
    commands = []
    for block in list_blocks(page, "console"):
        for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            command, _, output = part.partition("\n")
            commands.append((command, output))
    return commands


def normalise_line(text: str, place: LabSandbox | None = None) -> str:
    """Replace the paths, numbers, times and spacing that vary between runs with fixed text, so that
    a line of real output can be compared with a tutorial's sample output.
    """
    if place is not None:
        text = text.replace(str(place.layout.runtime), "/run/strongroom-lab")
        text = text.replace(str(place.layout.state), ".lab")
    text = re.sub(r"\b[A-Z][a-z]{2} +\d+ \d\d:\d\d\b", "DATE", text)
    text = re.sub(r"\b[0-9.]+ m?s\b", "TIME", text)
    text = re.sub(r"\b(?!40[013]\b|200\b)\d{3,}\b", "N", text)
    text = re.sub(r"(request ids|total|campaigns): \d+", r"\1: N", text)
    return " ".join(text.split())


def find_missing_line(excerpts: list[str], output: list[str]) -> str:
    """Compare a tutorial's sample output (`excerpts`) with the real `output`. Return the first
    sample line that is missing or out of order, or an empty string if there is none.
    """
    rest = iter(output)
    for excerpt in excerpts:
        for line in excerpt.splitlines():
            wanted = normalise_line(line)
            if wanted != "..." and not any(wanted == seen for seen in rest):
                return line
    return ""


def adapt_command(command: str, place: LabSandbox) -> str:
    """Rewrite a tutorial's command to use this test's lab directory and ports."""
    lab = shlex.join(place.command())
    return command.replace("strongroom lab ", f"{lab} ")


def run_typed(command: str, place: LabSandbox) -> str:
    script = f". {place.layout.state}/env; {adapt_command(command, place)}"
    done = subprocess.run(
        ["sh", "-c", script],
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        cwd=REPOSITORY,
        check=False,
    )
    return done.stdout


@pytest.mark.needs_root
@pytest.mark.parametrize("scenario", OTHERS)
def test_scenario_output_matches_its_tutorial(place: LabSandbox, scenario: Scenario) -> None:
    page = scenario.tutorial
    (start, _), *others = list_commands(page)
    assert start == f"strongroom lab --scenario {scenario.name}"
    words = [*shlex.split(adapt_command(start, place)), "--auto", "--stay-up"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as lab:
        assert lab.stdout is not None
        output = []
        for line in lab.stdout:
            output.append(line)
            if "stays up until" in line:
                break
        results = [run_typed(command, place) for command, _ in others]
        lab.send_signal(signal.SIGTERM)
        lab.stdout.read()
        assert lab.wait(TIMEOUT_S) == 0, "".join(output)
    assert results == [expected for _, expected in others]
    assert (
        find_missing_line(
            list_blocks(page, "text"), [normalise_line(line, place) for line in output]
        )
        == ""
    )
    assert "NOT SHOWN" not in "".join(output)
    checks = "".join(line for line in output if line.startswith("  OK "))
    assert not re.findall(r"[\[{]|\b(?:True|False|None)\b|: '", checks), "Python's notation"
    assert not re.findall(r'(?m)^ +(?:\w+: \d+ )?\{".*', "".join(output)), "raw JSON"
    assert not re.findall(r"every s:|login not checked| --key-file", "".join(output))
    assert place.find_leftovers() == []
    assert {path.name for path in place.layout.state.iterdir()} == {"logs", MARKER}


def test_every_scenario_has_a_tutorial_linked_from_the_index() -> None:
    index = (REPOSITORY / "docs" / "tutorial" / "scenarios.md").read_text()
    for scenario in set(SCENARIOS) - {TOUR}:
        assert read_section(REPOSITORY, scenario.tutorial), scenario.name
        link = scenario.tutorial.removeprefix("docs/tutorial/scenarios.md").replace("docs/", "../")
        assert f"({link})" in index, scenario.name


@pytest.mark.parametrize(
    ("excerpt", "missing"),
    [
        ("a 12 ms\n...\nc 4711", ""),
        ("c 4711\na 12 ms", "a 12 ms"),
        ("x 403", "x 403"),
        ("b", ""),
    ],
)
def test_tutorial_checker_finds_a_missing_or_misordered_line(excerpt: str, missing: str) -> None:
    output = ["a 7 ms", "b", "x 200", "c 815"]
    assert find_missing_line([excerpt], [normalise_line(line) for line in output]) == missing
