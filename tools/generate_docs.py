"""Generates parts of the documentation from the code; `--check` only reports outdated files.

It writes pages in docs/reference, the workbook in docs/workbook, and the column of tests in
docs/design/threats.md. It also writes the man pages and the shell completion scripts in packaging/.
"""

import argparse
import re
import sys
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

from tests.harness.security.controls import find_controls
from tests.harness.security.threat_rows import find_threat_marks
from tools import docs_completion, docs_man, docs_reference, docs_workbook
from tools.docs_api import api_page, openapi_file
from tools.docs_settings import settings_page

_THREAT = re.compile(r"(\| (T-\d+) \|.*\|)[^|]*\|")

ROOT = Path(__file__).resolve().parent.parent


def threat_model_page() -> str:
    """Return docs/design/threats.md, with each threat's tests filled in from pytest marks."""
    text = (ROOT / "docs/design/threats.md").read_text()
    tests = _tests_of_threats()
    lines = []
    for line in text.splitlines():
        row = _THREAT.fullmatch(line)
        if row is not None:
            line = f"{row[1]} {', '.join(sorted(tests[row[2]]))} |"  # noqa: PLW2901  # the same line, filled in
        lines.append(line)
    return "\n".join([*lines, ""])


def _tests_of_threats() -> dict[str, set[str]]:
    """Map each threat's id to the tests that cover it, formatted as Markdown.

    Most entries are the path of a test file. A control test disables a defence, to show that the
    attack then works. It is listed as "TEST without DEFENCE".
    """
    tests = ROOT / "tests"
    found: dict[str, set[str]] = defaultdict(set)
    controlled = set()
    for control in find_controls(tests):
        removed = control.without.symbol or control.without.path
        found[control.threat_id].add(
            f"`{control.test.path}::{control.test.symbol}` without `{removed}`"
        )
        controlled.add((control.threat_id, control.test.path))
    for threat_id, paths in find_threat_marks(tests).items():
        found[threat_id] |= {f"`{path}`" for path in paths if (threat_id, path) not in controlled}
    return found


PAGES: dict[str, Callable[[], str]] = {
    "docs/reference/api.md": api_page,
    **docs_reference.pages(),
    "docs/reference/config.md": settings_page,
    "docs/reference/openapi.json": openapi_file,
    "docs/design/threats.md": threat_model_page,
    **docs_workbook.pages(),
    docs_completion.BASH: docs_completion.bash,
    docs_completion.ZSH: docs_completion.zsh,
    docs_completion.FISH: docs_completion.fish,
    **docs_man.pages(),
}


def main() -> int:
    """Write the generated documentation, and return the exit code.

    With `--check`, only report the files that are out of date.
    """
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--check", action="store_true", help="write nothing; exit 1 if a page differs"
    )
    return update_pages(ROOT, PAGES, check=parser.parse_args().check)


def update_pages(root: Path, pages: dict[str, Callable[[], str]], *, check: bool) -> int:
    """Write `pages` below `root`, delete those of removed commands, and return the exit code."""
    stale = False
    for page in (
        *root.glob(f"{docs_reference.DIRECTORY}/*.md"),
        *root.glob(f"{docs_man.DIRECTORY}/*.1"),
    ):
        if (name := str(page.relative_to(root))) in pages:
            continue
        if check:
            print(f"{name} describes no command; run `make docs`", file=sys.stderr)
            stale = True
        else:
            page.unlink()
    for name, render in pages.items():
        page = root / name
        text = render()
        if page.is_file() and page.read_text() == text:
            continue
        if check:
            print(f"{name} differs from the code; run `make docs`", file=sys.stderr)
            stale = True
        else:
            page.parent.mkdir(parents=True, exist_ok=True)
            page.write_text(text)
    return 1 if stale else 0


if __name__ == "__main__":
    sys.exit(main())
