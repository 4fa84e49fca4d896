"""Builds the manual as a static site: `make site`.

build/site is the whole manual, and build/site-students the same without solutions and debriefs.
Any warning of Sphinx, such as a broken link or a page that no index lists, fails the build.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tools.site.search import format_search_script
from tools.site.sources import BrokenLinkError, load_pages

_HERE = Path(__file__).resolve().parent
_COPIES = {"site": True, "site-students": False}
"""The folder of each copy, and whether that copy has the solutions."""
_START_PAGE = """\
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta http-equiv="refresh" content="0; url=docs/README.html">
<title>Strongroom</title>
<a href="docs/README.html">The manual</a>
</html>
"""


def build_site(root: Path, destination: Path, *, has_solutions: bool) -> str:
    """Build one copy of the site from the checkout `root`; return the errors, or "" for success.

    An earlier site at `destination` is replaced only after success, and as a whole.
    """
    with tempfile.TemporaryDirectory(prefix="strongroom-site-") as directory:
        source, cache, site = (Path(directory, name) for name in ("source", "cache", "site"))
        for folder in (source, site):
            shutil.copytree(root / "docs", folder / "docs", ignore=shutil.ignore_patterns("*.md"))
        try:
            pages = load_pages(root, has_solutions=has_solutions)
        except BrokenLinkError as error:
            return str(error)
        for name, text in pages.items():
            (source / name).write_text(text)
        (source / "search.js").write_text(format_search_script(pages))
        options = ["--quiet", "--fail-on-warning", "--conf-dir", _HERE, "--doctree-dir", cache]
        options += ["--define", f"html_search_scorer={source / 'search.js'}"]
        sphinx = subprocess.run(
            [sys.executable, "-m", "sphinx", *map(str, options), str(source), str(site)],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        if sphinx.returncode:
            return sphinx.stdout.replace(f"{source}/", "") or "Sphinx was stopped"
        (site / "index.html").write_text(_START_PAGE)
        shutil.rmtree(destination, ignore_errors=True)
        shutil.copytree(site, destination)
    return ""


def main() -> int:
    """Build both copies at the same time, and return the exit code."""
    parser = argparse.ArgumentParser(prog="make site", description=__doc__)
    parser.add_argument("--root", type=Path, default=Path(), help="the checkout to read and write")
    root = parser.parse_args().root
    print("building the site and the students' copy, which takes about a minute", flush=True)
    with ThreadPoolExecutor() as pool:
        builds = [
            pool.submit(build_site, root, root / "build" / name, has_solutions=has_solutions)
            for name, has_solutions in _COPIES.items()
        ]
    if errors := [build.result() for build in builds if build.result()]:
        print(errors[0].rstrip(), file=sys.stderr)
        return 1
    print("open build/site/index.html; give students the folder build/site-students")
    return 0


if __name__ == "__main__":
    sys.exit(main())
