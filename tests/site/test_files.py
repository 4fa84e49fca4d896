"""The built sites have no broken links, and the students' site has no solutions."""

import html
import json
import re
import subprocess
import tomllib
from urllib.parse import unquote

import pytest

from strongroom.lab.tasks.registry import TASKS
from tests.harness.documentation.pages import read_section
from tests.harness.training.spoilers import extract_words, list_spoilers


def list_broken_links(site):
    """Return the links, images, scripts and styles whose file or anchor is not in the site."""
    texts = {page: page.read_text() for page in site.rglob("*.html")}
    ids = {page: set(re.findall(r' id="([^"]*)"', text)) for page, text in texts.items()}
    broken = []
    for page, text in texts.items():
        for target in set(re.findall(r' (?:href|src)="(?![a-z]+:)([^"]*)"', text)):
            name, _, anchor = unquote(target).partition("#")
            file = (page.parent / name.partition("?")[0]).resolve() if name else page
            is_there = file.is_file() and file.is_relative_to(site)
            if not is_there or (anchor and anchor not in ids.get(file, ())):
                broken.append(f"{page.relative_to(site)}: {target}")
    return broken


@pytest.mark.parametrize("copy", ["site", "site-students"])
def test_built_site_has_no_broken_relative_link(sites, copy):
    assert list_broken_links(sites / copy) == []


@pytest.mark.parametrize("target", ["gone.html", "page.html#gone", "../outside.html"])
def test_link_checker_reports_a_broken_link(tmp_path, target):
    (tmp_path / "site").mkdir()
    (tmp_path / "outside.html").touch()
    (tmp_path / "site/page.html").write_text(f'<a id="a" href="#a"></a><a href="{target}"></a>')
    assert list_broken_links(tmp_path / "site") == [f"page.html: {target}"]


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("[x](gone.md)", "gone"),
        ("[x](workbook/README.md#gone)", "gone"),
        ("[x](gone.html)", "gone.html"),
        ("![x](gone.png)", "gone.png"),
    ],
)
def test_broken_link_fails_the_build_and_keeps_the_previously_built_site(
    root, tmp_path, text, named
):
    pages = {
        "CHANGELOG.md": "# Changelog\n",
        "docs/README.md": "# Manual\n\n## All\n\n[a](workbook/README.md) [b](design/README.md) "
        f"[c](../CHANGELOG.md) [d](reference/cli.md) {text}\n",
        "docs/reference/cli.md": "# Commands\n",
        "docs/workbook/README.md": "# Workbook\n",
        "docs/design/README.md": "# Design\n",
        "build/site/index.html": "the last site",
    }
    for name, content in pages.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(content)
    command = [root / "build/site-venv/bin/python", "-m", "tools.site", "--root", tmp_path]
    built = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    assert built.returncode == 1
    assert {named in line for line in built.stderr.splitlines()} == {True}
    assert (tmp_path / "build/site/index.html").read_text() == "the last site"


def read_all_words(site):
    texts = (file.read_text(errors="replace") for file in site.rglob("*") if file.is_file())
    return extract_words(" ".join(html.unescape(re.sub(r"<[^<>]*>", "", text)) for text in texts))


def test_only_the_trainers_copy_has_solutions_debriefs_and_answers(root, sites):
    answers = read_section(root / "docs/how-to", "teach-a-class#answers-to-the-handout")
    spoilers = [extract_words(answer) for answer in re.findall(r"(?m)^\d+\. (.*)", answers)]
    spoilers += [text for task in TASKS for text in list_spoilers(task)]
    trainers, students = (read_all_words(sites / copy) for copy in ("site", "site-students"))
    assert [text for text in spoilers if text not in trainers] == []
    assert [text for text in spoilers if text in students] == []


def test_search_words_name_only_pages_that_exist(root):
    named = tomllib.loads((root / "tools/site/search_words.toml").read_text())["pages"]
    assert [page for page in named if not (root / f"docs/{page}.md").is_file()] == ["CHANGELOG"]


def read_indexed_words(site, page):
    script = (site / "searchindex.js").read_text()
    index = json.loads(script.removeprefix("Search.setIndex(").removesuffix(")"))
    number = index["docnames"].index(page)
    return {
        word
        for word, found in index["terms"].items()
        if number in (found if isinstance(found, list) else [found])
    }


@pytest.mark.parametrize("task", TASKS, ids=lambda task: task.name)
def test_search_index_of_the_students_has_no_word_from_a_solution(root, sites, task):
    """The search index stores word stems, so the test compares only the start of each word."""
    page = f"docs/workbook/{task.name}"
    shown = (root / f"{page}.md").read_text().partition('<details class="solution">')[0]
    shown = f"{shown} Your trainer has the solution".lower()
    trainers, students = (
        {word for word in read_indexed_words(sites / copy, page) if word[:-2].lower() not in shown}
        for copy in ("site", "site-students")
    )
    assert len(trainers) > 10
    assert students == set()
