"""The files, sections, commands and make targets that the docs mention exist."""

import re
from collections.abc import Iterator
from itertools import chain, pairwise
from pathlib import Path

import pytest

from tests.harness.documentation.page_references import (
    find_page_references,
    list_shipped_files,
    reference_exists,
)
from tests.harness.documentation.pages import list_headings, read_section
from tools.docs_commands import commands

_LINK = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")
_FENCE = re.compile(r"^(```|~~~).*?^\1", re.MULTILINE | re.DOTALL)
_MAKE = re.compile(r"(?:^|`)\s*(?:\$ |sudo )*make ([a-z][a-z-]*)", re.MULTILINE)
_COMMAND = re.compile(r"(?:`|^[#$] )(strongroom(?:-agent)?)((?: [a-z][a-z-]+){1,3})", re.MULTILINE)
_VERSION = re.compile(r"\d+(?:\.\d+)+")
_DECISION = re.compile(r"ADR (\d{4})")

ANNOUNCED: set[str] = set()
"""Planned commands that messages may mention although they do not exist yet."""


def list_pages(root: Path) -> list[Path]:
    """Return every Markdown page of the project."""
    return [
        *sorted(root.glob("*.md")),
        root / "lab/README.md",
        *sorted((root / "docs").rglob("*.md")),
    ]


def list_anchors(text: str) -> set[str]:
    """Return the link anchors of a Markdown page's headings."""
    return {title for _, title, _ in list_headings(text)}


def find_broken_links(page: Path) -> Iterator[str]:
    """Yield the relative links of a page that lead nowhere."""
    for target in _LINK.findall(_FENCE.sub("", page.read_text())):
        if re.match(r"[a-z]+:", target):
            continue
        name, _, anchor = target.partition("#")
        file = (page.parent / name) if name else page
        is_page = file.suffix == ".md" and file.exists()
        if not file.exists() or (
            anchor and is_page and anchor not in list_anchors(file.read_text())
        ):
            yield target


def test_docs_have_no_broken_relative_links(root: Path) -> None:
    broken = {
        page.name: found for page in list_pages(root) if (found := list(find_broken_links(page)))
    }
    assert broken == {}


def test_make_targets_in_the_docs_exist(root: Path) -> None:
    rules = (root / "Makefile").read_text() + (root / "tests/long.mk").read_text()
    targets = set(re.findall(r"^([a-z-]+):", rules, re.MULTILINE))
    unknown = {
        f"{page.name}: make {target}"
        for page in list_pages(root)
        if page.parent.name != "workbook"  # its generated lines can begin with the verb "make"
        for target in _MAKE.findall(page.read_text())
        if target not in targets
    }
    assert unknown == set()


def find_unknown_commands(text: str, known: set[str]) -> set[str]:
    """Return the Strongroom commands that `text` mentions but that are not in `known`."""
    named = {f"{program}{words}" for program, words in _COMMAND.findall(text)}
    first_words = {" ".join(command.split()[:2]) for command in known}
    return {
        name
        for name in named
        if not {" ".join(name.split()[:words]) for words in (2, 3, 4)} & known
        and name not in first_words
    }


def list_sources(root: Path) -> Iterator[Path]:
    """Yield every module of the project's own packages."""
    yield from chain((root / "cluster").rglob("*.py"), (root / "agent").rglob("*.py"))


def test_commands_named_in_docs_and_messages_exist(root: Path) -> None:
    known = {*commands(), *ANNOUNCED, "strongroom help"}
    files = [*list_pages(root), *list_sources(root)]
    unknown = {str(file): find_unknown_commands(file.read_text(), known) for file in files}
    assert {name: found for name, found in unknown.items() if found} == {}


def test_docs_check_detects_unknown_command() -> None:
    text = (
        "`strongroom secret create x`, `strongroom token`, `strongroom`, `strongroom secret shred`"
    )
    known = {"strongroom secret create", "strongroom token ls"}
    assert find_unknown_commands(text, known) == {"strongroom secret shred"}


def test_doc_pages_sections_and_design_decisions_cited_in_the_code_exist(root: Path) -> None:
    places = {place for file in list_shipped_files(root) for place in find_page_references(file)}
    decisions = {
        number for file in list_sources(root) for number in _DECISION.findall(file.read_text())
    }
    missing = {place for place in places if not reference_exists(root, place)}
    missing |= decisions - {page.name[:4] for page in (root / "docs/design/adr").iterdir()}
    assert missing == set()


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("packaging/man/strongroom.1", r"see docs/how\-to/a.md#b\-c."),
        ("docs/how-to/alerts/rules.yml", "runbook: docs/how-to/a.md#b-c"),
        ("cluster/page.html", "<code>docs/how-to/a.md#b-c</code>"),
    ],
)
def test_docs_check_detects_a_shipped_file_that_cites_a_missing_manual_section(
    tmp_path: Path, name: str, text: str
) -> None:
    for path, content in ((name, text), ("docs/how-to/a.md", "# A\n")):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(content)
    (place,) = (
        place for file in list_shipped_files(tmp_path) for place in find_page_references(file)
    )
    assert not reference_exists(tmp_path, place)
    (tmp_path / "docs/how-to/a.md").write_text("# A\n## B c\n")
    assert reference_exists(tmp_path, place)


def load_manual(root: Path) -> dict[str, str]:
    """Return the text of each page for users, by its path below docs/."""
    found = {str(page.relative_to(root / "docs")): page for page in (root / "docs").rglob("*.md")}
    apart = ("design/", "workbook/")
    return {name: page.read_text() for name, page in found.items() if not name.startswith(apart)}


def test_documentation_index_links_to_every_page_of_the_user_manual(root: Path) -> None:
    texts = load_manual(root)
    links = _LINK.findall(texts["reference/cli.md"])  # the commands have their own index
    command_pages = {f"reference/{link.partition('#')[0]}" for link in links}
    assert set(texts) - command_pages - {"README.md", *_LINK.findall(texts["README.md"])} == set()


def test_each_user_guide_page_links_to_the_next_page(root: Path) -> None:
    docs = root / "docs"
    guide = [docs / link for link in _LINK.findall(read_section(docs, "README#the-guide"))]
    assert len(guide) > 1
    for page, following in pairwise(guide):
        last_link = _LINK.findall(page.read_text())[-1]
        assert (page.parent / last_link).resolve() == following.resolve(), page


def test_every_glossary_term_is_used_in_the_manual(root: Path) -> None:
    texts = load_manual(root)
    entries = re.findall(r"^- \*\*(.+?)\*\*", texts.pop("reference/glossary.md"), re.MULTILINE)
    prose = " ".join(" ".join(texts.values()).lower().split())
    assert entries
    assert [entry for entry in entries if not re.search(rf"\b{entry.lower()}", prose)] == []


def test_release_numbers_appear_only_in_doc_pages_about_upgrades_and_formats(root: Path) -> None:
    changelog = (root / "CHANGELOG.md").read_text()
    releases = set(re.findall(r"^## \[([\d.]+)\](?! - Unreleased)", changelog, re.MULTILINE))
    naming = {
        name for name, text in load_manual(root).items() if releases & set(_VERSION.findall(text))
    }
    assert naming == {"how-to/upgrade.md", "reference/formats.md"}


@pytest.mark.parametrize("link", ["gone.md", "page.md#gone", "#gone"])
def test_docs_check_detects_broken_link(tmp_path: Path, link: str) -> None:
    page = tmp_path / "page.md"
    page.write_text(
        f"# A title: here\n[good](#a-title-here) [out](https://example.org) [x]({link})\n"
    )
    assert list(find_broken_links(page)) == [link]
