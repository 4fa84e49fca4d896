"""Copies the manual's Markdown for Sphinx, and adds what only the site has.

The pages in the repository stay plain Markdown. Their copies get the navigation, which follows the
links of each index, and the workbook gets pages for printing. For the students' site, solutions are
removed here, before Sphinx reads anything, so they cannot reach the search index either.
"""

import posixpath
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

SOLUTION = '<details class="solution">'
"""The tag that starts a folded block which students must not get. Such blocks are not nested."""

INDEX = "docs/README.md"
_WORKBOOK = "docs/workbook/README.md"
COMMANDS = "docs/reference/cli.md"
_SUB_INDEXES = (_WORKBOOK, COMMANDS, "docs/design/README.md")
_LINK = re.compile(r"(?<!!)\[[^\]]*\]\((?![a-z]+:)([^)#\s]+)[^)\s]*\)")
_FENCE = r"^ *```.*?^ *```"


class BrokenLinkError(Exception):
    """A page links to a file that does not exist."""


def load_pages(root: Path, *, has_solutions: bool) -> dict[str, str]:
    """Return the text of each page of the site, by its path relative to the checkout `root`."""
    files = [*sorted((root / "docs").rglob("*.md")), root / "CHANGELOG.md"]
    pages = {file.relative_to(root).as_posix(): file.read_text() for file in files}
    if not has_solutions:
        pages = {name: remove_solutions(text) for name, text in pages.items()}
    navigation = _format_navigation(pages)
    pages |= _add_printable_workbooks(pages, has_solutions=has_solutions)
    return {
        name: _mark_file_links(root, name, text) + navigation.get(name, "")
        for name, text in pages.items()
    }


def remove_solutions(text: str) -> str:
    """Replace each run of blocks that start with `SOLUTION` by a sentence."""
    blocks = rf"(?:{re.escape(SOLUTION)}.*?</details>\s*)+"
    return re.sub(blocks, "Your trainer has the solution.\n\n", text, flags=re.DOTALL)


def _list_linked_pages(name: str, text: str) -> Iterator[str]:
    """Yield the paths of the pages to which `text` links; `name` is the path of its own page."""
    for target in _LINK.findall(text):
        if target.endswith(".md"):
            yield posixpath.normpath(posixpath.join(posixpath.dirname(name), target))


def _format_navigation(pages: Mapping[str, str]) -> dict[str, str]:
    """Return the `toctree` directives to append to each index.

    Each subheading of the main index becomes a group in the menu, with the pages it links first.
    The introduction, above the first subheading, adds nothing to the menu.
    """
    listed = {INDEX}
    navigation = {INDEX: ""}
    for section in re.split(r"(?m)^##+ ", pages[INDEX])[1:]:
        linked = dict.fromkeys(_list_linked_pages(INDEX, section))
        if new := [page for page in linked if page not in listed]:
            navigation[INDEX] += _format_toctree(new, caption=section.partition("\n")[0])
            listed.update(new)
    for index in _SUB_INDEXES:
        navigation[index] = _format_toctree(list_pages_below(index, pages))
    return navigation


def list_pages_below(index: str, pages: Mapping[str, str]) -> list[str]:
    """Return the pages that `index` links in its own folder, in the order of their last links.

    An index may recommend a page before its complete list begins. The folder of `a/README.md` is
    `a`, and so is that of `a.md`.
    """
    folder = index.removesuffix(".md").removesuffix("/README")
    linked = list(_list_linked_pages(index, pages[index]))
    ordered = reversed(dict.fromkeys(reversed(linked)))
    return [page for page in ordered if page.startswith(f"{folder}/")]


def _format_toctree(pages: list[str], caption: str = "") -> str:
    options = [":hidden:", *([f":caption: {caption}"] if caption else [])]
    return "\n".join(["", "```{toctree}", *options, *(f"/{page}" for page in pages), "```", ""])


def _add_printable_workbooks(pages: Mapping[str, str], *, has_solutions: bool) -> dict[str, str]:
    """Return pages that each hold all exercises, and the workbook's index with links to them."""
    exercises = "\n".join(pages[page] for page in list_pages_below(_WORKBOOK, pages))
    demoted = re.sub(rf"(?ms)({_FENCE})|^#", lambda match: match[1] or "##", exercises)
    variants = {"without solutions": remove_solutions(demoted)}
    if has_solutions:
        variants["with solutions"] = demoted
    added, links = {}, []
    for variant, text in variants.items():
        file = f"print-{variant.replace(' ', '-')}.md"
        settings = "---\norphan: true\nnosearch: true\n---\n"
        added[f"docs/workbook/{file}"] = f"{settings}# Workbook {variant}\n\n{text}"
        links.append(f"[{variant}]({file})")
    advice = f"To print all exercises, open the workbook {' or '.join(links)}."
    introduction, start, lists = pages[_WORKBOOK].partition("\n- ")
    return added | {_WORKBOOK: f"{introduction}\n{advice}\n{start}{lists}"}


def _mark_file_links(root: Path, name: str, text: str) -> str:
    """Tell MyST to leave the links to files other than pages alone.

    It would otherwise offer each as a download from another folder, where the handout lacks its
    style sheet. MyST does not check such links, so this function raises BrokenLinkError.
    """

    def mark(link: re.Match[str]) -> str:
        if link[1] is None or link[1].endswith(".md"):
            return link[0]
        if not ((root / name).parent / link[1]).is_file():
            raise BrokenLinkError(f"{name} links to {link[1]}, which does not exist")
        return f"{link[0]}{{.external}}"

    return re.sub(rf"(?ms){_FENCE}|{_LINK.pattern}", mark, text)
