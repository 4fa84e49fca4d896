"""Checks the animated terminal recording in the README, which `make recording` creates."""

import re
from xml.etree import ElementTree as ET

import pytest

from tests.harness.documentation.animation import Transcript, draw_animation
from tests.recording import check_program

RECORDING = "docs/images/recording.svg"


@pytest.fixture
def svg(root):
    return (root / RECORDING).read_text()


def list_last_screen(svg):
    """Return each line of the SVG's still image, and the second at which it first appears."""
    starts = dict(re.findall(r"@keyframes (\w+) .* ([\d.]+)% \{ visibility: visible", svg))
    picture = ET.fromstring(svg)  # noqa: S314  # our own file
    return [
        ("".join(line.itertext()), float(starts[line.get("id")]) / 100 * parse_duration(svg))
        for line in picture.iterfind("*[@class='line']")
    ]


def parse_duration(svg):
    (seconds,) = re.findall(r"animation: ([\d.]+)s", svg)
    return float(seconds)


def test_readme_places_its_animation_below_the_quick_start_commands(root):
    opening = (root / "README.md").read_text().partition("\n## Learn and teach")[0]
    assert re.search(rf"(?s)\nmake lab .*\nmake test .*<img src=.{RECORDING}. alt=.\w", opening)


def test_readme_animation_opens_with_a_full_screen(svg):
    skipped_s = float(re.search(r"step-end -?([\d.]*)", svg)[1] or 0)
    still_to_come = {text for text, start_s in list_last_screen(svg) if start_s > skipped_s}
    assert still_to_come <= {"logging in with battery-staple"}


def test_readme_animation_stays_within_its_duration_and_file_size_limits(svg):
    assert parse_duration(svg) <= 30
    assert len(svg.encode()) < 300_000


def test_readme_animation_uses_no_scripts_or_external_resources(svg):
    assert re.findall(r"<script|<foreignObject|href=|url\(|@import", svg) == []


def test_recording_is_not_animated_in_print_or_with_reduced_motion(svg):
    always, _, moving = svg.partition("@media screen and (prefers-reduced-motion: no-preference)")
    assert "animation" in moving
    assert "animation" not in always


def test_printed_readme_uses_still_image_of_recording(root, svg):
    source = rf'<source media="print\b[^"]*" srcset="{RECORDING}#(\w+)">'
    (name,) = re.findall(source, (root / "README.md").read_text())
    assert re.match(rf'<svg [^>]*id="{name}"', svg)
    assert f"#{name}:target .line {{ animation: none; }}" in svg


def test_recording_shows_a_rotation_before_and_after_the_leader_is_killed(svg):
    in_order = sorted(list_last_screen(svg), key=lambda line: line[1])
    story = (
        r"logging in with hunter2",
        r"\$ printf %s correct-horse \| strongroom secret rotate db-password",
        r"logging in with correct-horse",
        r"(?P<leader>m\d) +ready +yes .*",
        r"\$ kill -9 \d+ +# (?P=leader), the leader",
        r"\$ printf %s battery-staple \| strongroom secret rotate db-password",
        r"logging in with battery-staple",
        r"(?!(?P=leader))m\d +ready +yes .*",
    )
    shown = "\n".join(text for text, _ in in_order)
    assert re.search(r"\n(?:.*\n)*?".join(story), shown), shown
    assert re.findall(r"(?m)^version (\d) on 1 of 1 node", shown) == ["2", "3"]
    assert shown.count("strongroom-agent exec") == 1


def test_readme_animation_shows_no_file_path(svg):
    assert "/" not in "".join(ET.fromstring(svg).itertext())  # noqa: S314  # our own file


def test_overwritten_progress_lines_appear_in_the_readme_animation_but_not_its_still_image():
    received = [(0, "$ go\r\n"), (1, "\r\x1b[Jone\r\ntwo\x1b[1A\r"), (2, "\r\x1b[Jdone <1>\r\n")]
    svg = draw_animation("title", [Transcript("heading", received)], 4)
    assert list_last_screen(svg) == [("$ go", 0), ("done <1>", 2)]
    assert svg.count("25.000% { visibility: visible; } 50.000% { visibility: hidden; }") == 2


@pytest.mark.parametrize(
    ("last", "fault"),
    [
        ((6, "logging in with correct-horse\r\n"), "correct-horse"),
        ((6, "logging in with battery-staple\r\n$ "), "ended"),
        ((9, "logging in with battery-staple\r\n"), "silent"),
    ],
)
def test_recording_the_readme_demo_fails_if_its_program_stalls_exits_or_misses_a_password(
    last, fault
):
    received = [
        (0, "$ go\r\nlogging in with hunter2\r\n"),
        (3, "logging in with correct-horse\r\n"),
    ]
    with pytest.raises(AssertionError, match=fault):
        check_program(Transcript("heading", [*received, last]), last[0])
