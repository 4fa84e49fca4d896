"""Run every command of docs/how-to unchanged, on machines with the documented addresses and
paths."""

import json
import re
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.documentation.how_to_pages import (
    ELSEWHERE,
    FIRST,
    GROWTH,
    MACHINE_ONLY,
    PAGES,
    ROOT,
    find_covering_test,
    read_page_commands,
)
from tests.harness.host.machines import MachineNetwork
from tests.processes.e2e.how_to_site import (
    RUN_ON,
    create_single_manager_site,
    ensure_manager,
    install_cluster,
    reset_site,
    run_documented_command,
    write_files,
)
from tests.processes.e2e.how_to_stories import SINGLE_MANAGER_SECTIONS, STORIES, Story

NAMED_PLACE = re.compile(r"""\b(\w+)\(\s*["']([^"'\n]+)["']\s*\)""")
"""Matches a call whose only argument is a string, and captures the function's name and the text."""


@pytest.fixture(scope="module")
def site() -> Iterator[MachineNetwork]:
    """A cluster that was installed by following install.md and grow.md."""
    with tempfile.TemporaryDirectory(prefix="sr-") as directory:
        made = MachineNetwork(Path(directory))
        try:
            install_cluster(made)
            yield made
        finally:
            made.close()


def fill_placeholders(site: MachineNetwork, story: Story, command: str) -> str:
    """Replace the placeholders in a command from the manual with the values from `story`."""
    for placeholder, replacement in story.instead.items():
        if placeholder in command:
            command = command.replace(placeholder, replacement(site))
    return command


@pytest.mark.needs_root
def test_following_the_install_guide_creates_three_managers_and_a_service(site: MachineNetwork):
    assert site["m1"].ok("strongroom service ps red -q").split() != []
    managers = json.loads(site["m1"].ok("strongroom manager ls --format json"))
    assert {manager["name"] for manager in managers} == {"m1", "m2", "m3"}


@pytest.mark.needs_root
@pytest.mark.parametrize("page", STORIES)
def test_commands_in_the_how_to_guides_succeed_unless_they_are_meant_to_fail(
    site: MachineNetwork, page: str
):
    story = STORIES[page]
    for name in ("m2", "m3"):
        if not any("manager run" in command for command in site[name].started):
            ensure_manager(site, name)
    reset_site(site)
    story.prepare(site)
    line = ""
    typed = [
        command
        for place in (page, *story.continues_in)
        for command in read_page_commands(place)
        if not find_covering_test(place, command)
    ]
    for number, command in enumerate(typed):
        if number in story.before:
            story.before[number](site)
        codes = story.codes.get(command, frozenset({0}))
        line = f"{line}{fill_placeholders(site, story, command)}"
        if command.startswith("export "):
            line += " && "
            continue
        on_node = command.startswith("strongroom-agent")
        stdin = (site.home / story.stdin).read_bytes() if story.stdin else b""
        manager = "m3" if command.startswith(story.on_m3) else "m1"
        run_documented_command(site[story.node if on_node else manager], line, codes, stdin)
        line = ""
    for machine in site.machines.values():
        for start in RUN_ON[2:]:
            machine.end(start)


@pytest.mark.needs_root
@pytest.mark.needs_sqlite(reason="the manual migrates this cluster from SQLite")
@pytest.mark.parametrize("page", SINGLE_MANAGER_SECTIONS)
def test_documented_commands_for_a_single_manager_succeed(page: str, tmp_path: Path) -> None:
    tmp_path.chmod(0o711)
    site = create_single_manager_site(tmp_path)
    try:
        write_files(site, "current-password.txt")
        for command in read_page_commands(page):
            if not find_covering_test(page, command):
                run_documented_command(site["s1"], command)
    finally:
        site.close()


def test_every_documented_command_is_run_by_a_test() -> None:
    continued = [place for story in STORIES.values() for place in story.continues_in]
    covered = Counter(
        (place.partition("#")[0], command)
        for place in (*STORIES, *continued, *SINGLE_MANAGER_SECTIONS, FIRST, *GROWTH)
        for command in read_page_commands(place)
    )
    everything = Counter(
        (path.stem, command)
        for path in PAGES.glob("*.md")
        for command in read_page_commands(path.stem)
    )
    uncovered = [entry for entry in (everything - covered) if not find_covering_test(*entry)]
    assert uncovered == []


def test_lists_of_documented_commands_refer_only_to_existing_commands_and_test_files() -> None:
    everything = [
        (path.stem, command)
        for path in PAGES.glob("*.md")
        for command in read_page_commands(path.stem)
    ]
    for start, place in MACHINE_ONLY.items():
        assert (ROOT / place).exists(), place
        assert any(command.startswith(start) for _, command in everything), start
    for (page, start), place in ELSEWHERE.items():
        assert (ROOT / place).exists(), place
        assert any(command.startswith(start) for command in read_page_commands(page)), start


@pytest.mark.parametrize(
    "reader", ["read_page_commands", "read_section_commands", "run_manual_section"]
)
def test_manual_sections_that_tests_refer_to_exist(reader: str) -> None:
    """Some slow tests run the commands in named sections of the manual. Without this quick check, a
    renamed or moved section would be noticed only when those tests run.
    """
    references = [
        (file, place)
        for file in (ROOT / "tests").rglob("*.py")
        if reader in (source := file.read_text())
        for function, place in NAMED_PLACE.findall(source)
        if function == reader
    ]
    assert references, f"no test calls {reader}; was it renamed?"
    for file, place in references:
        assert read_page_commands(place), (file, place)


def test_documented_commands_appear_only_in_console_or_sh_blocks() -> None:
    for page in PAGES.glob("*.md"):
        other = re.findall(
            r"^```(?!console|sh)\w*\n(.*?)^```", page.read_text(), re.DOTALL | re.MULTILINE
        )
        for block in other:
            assert not re.search(r"^(?:[#$] )?strongroom(?:-agent)? [a-z]", block, re.MULTILINE), (
                page
            )
