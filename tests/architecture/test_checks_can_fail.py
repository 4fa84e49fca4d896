"""Every architecture check can fail: in a copy with a violation, the check names that violation.

A check whose scan is empty, or whose pattern matches nothing any more, passes there and is caught.
"""

import ast
import os
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from xml.etree import ElementTree as ET

import pytest

from tests.architecture.violations import APPENDED, DELETED, NAMED, REPLACED, SELF_CHECKS
from tools.check_files import known_files

CHECKOUT_FIXTURES = {"root", "modules", "threats", "marked", "page"}
GENERATED = (
    "docs/reference/api.md",
    "docs/reference/cli.md",
    "docs/reference/config.md",
    "docs/reference/openapi.json",
    "docs/design/threats.md",
    "docs/tutorial/lab.md",
    "packaging/completion/strongroom.bash",
    "packaging/man/strongroom-secret.1",
)


@pytest.fixture(scope="module")
def violating_tree(root, tmp_path_factory):
    """Return a copy of the checkout with every violation."""
    place = tmp_path_factory.mktemp("uninstalled")
    links = [one.relative_to(root) for one in (root / "strongroom").iterdir() if one.is_symlink()]
    for path in (*known_files(root), *links):
        (place / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(root / path, place / path, follow_symlinks=False)
    subprocess.run(["git", "init", "--quiet", place], check=True)
    for name, pattern, replacement in REPLACED:
        text, count = re.subn(pattern, replacement, (place / name).read_text(), flags=re.MULTILINE)
        assert count, f"{name} no longer has {pattern}"
        (place / name).write_text(text)
    for name, text in APPENDED.items():
        (place / name).parent.mkdir(exist_ok=True)
        with (place / name).open("a") as file:
            file.write(text)
    for name in DELETED:
        (place / name).unlink()
    return place


def run_python(place, *arguments):
    inherited = {k: v for k, v in os.environ.items() if k not in {"CI", "PYTEST_ADDOPTS"}}
    return subprocess.run(
        [sys.executable, *arguments],
        cwd=place,
        env=inherited | {"PYTHONPATH": str(place)},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.slow
def test_each_check_names_its_violation(violating_tree, tmp_path):
    report = tmp_path / "report.xml"
    done = run_python(
        violating_tree,
        *("-m", "pytest", "tests/architecture", "-vv", "--tb=short", f"--junitxml={report}"),
        *("-k", " or ".join(NAMED)),
    )
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout[-3000:] + done.stderr
    messages, skipped = defaultdict(str), set()
    for case in ET.parse(report).iter("testcase"):  # noqa: S314  # pytest wrote it
        name = case.get("name").partition("[")[0]
        for failure in case.iter("failure"):  # its explanation, without the test's source
            messages[name] += "\n".join(re.findall(r"^E .*", failure.text, re.MULTILINE))
        if case.find("skipped") is not None:  # its shell, groff or systemd is not installed
            skipped.add(name)
    silent = {
        name: messages[name][:500]
        for name, words in NAMED.items()
        if name not in skipped and words not in messages[name]
    }
    assert silent == {}


@pytest.mark.slow
def test_generate_docs_names_each_page_that_differs(violating_tree):
    done = run_python(violating_tree, "tools/generate_docs.py", "--check")
    assert done.returncode == 1
    differing = set(re.findall(r"^(\S+) differs from the code", done.stderr, re.MULTILINE))
    assert set(GENERATED) - differing == set(), done.stderr
    assert "packaging/man/strongroom-init.1" not in differing


def test_every_check_has_a_violation(root):
    tests = {
        node.name: {argument.arg for argument in node.args.args}
        for path in (root / "tests/architecture").glob("test_*.py")
        for node in ast.parse(path.read_text()).body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test")
    }
    checks = {name for name, fixtures in tests.items() if fixtures & CHECKOUT_FIXTURES}
    listed = {*NAMED, *SELF_CHECKS}
    assert checks - listed == set(), "add a violation to tests/architecture/violations.py"
    assert listed - set(tests) == set(), "gone: take them off the list"
