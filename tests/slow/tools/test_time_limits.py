"""A test that hangs fails with its stacks, and its teardown still runs."""

import os
import re
import subprocess
import sys

import pytest

FIXTURES = """
import asyncio, pathlib, threading, time, pytest

@pytest.fixture(autouse=True)
def server():
    yield
    pathlib.Path("stopped").touch()

@pytest.fixture
def stuck():
    yield
    time.sleep(600)  # hangs here

async def spin():
    while True:
        time.sleep(0.05)
        await asyncio.sleep(0)
"""
HANGS = {
    "blocked": "def test_it():\n    time.sleep(600)  # hangs here",
    "in another thread": """
def wait():
    time.sleep(600)  # hangs here
def test_it():
    (thread := threading.Thread(target=wait, daemon=True)).start()
    thread.join()""",
    "awaiting": """
async def wait():
    await asyncio.Event().wait()  # hangs here
async def test_it():
    await wait()""",
    "while another task runs": """
async def test_it():
    task = asyncio.create_task(spin())
    await asyncio.Event().wait()  # hangs here""",
    "in its own cleanup": """
def test_it():
    try:
        time.sleep(600)
    finally:
        time.sleep(600)  # hangs here""",
    "in a teardown after a failure": "def test_it(stuck):\n    assert False",
}


def run_pytest(root, directory, *arguments):
    return subprocess.run(
        [sys.executable, "-P", "-m", "pytest", "-p", "tests.conftest", *arguments],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": str(root), "PYTEST_ADDOPTS": "--asyncio-mode=auto"},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )


@pytest.mark.parametrize("hang", HANGS)
def test_hanging_test_fails_with_the_line_where_it_waits_and_is_torn_down(root, tmp_path, hang):
    # The session's fixtures count against the first test, so that one gets no short limit.
    source = HANGS[hang].replace("async def test_it", "@SHORT\nasync def test_it")
    source = re.sub("^def test_it", "@SHORT\ndef test_it", source, flags=re.MULTILINE)
    (tmp_path / "test_a.py").write_text("def test_first(): ...\n")
    (tmp_path / "test_b.py").write_text(f"{FIXTURES}\nSHORT = pytest.mark.timeout(5)\n{source}\n")
    done = run_pytest(root, tmp_path, "--tb=short")
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout
    assert "Timeout (>5.0s)" in done.stdout
    assert "# hangs here" in done.stdout
    assert (tmp_path / "stopped").exists()


def test_unit_test_has_120_seconds_without_any_option(root, tmp_path):
    (tmp_path / "tests/unit").mkdir(parents=True)
    (tmp_path / "tests/unit/test_it.py").write_text(
        "import signal\ndef test_it():\n"
        "    assert 60 < signal.getitimer(signal.ITIMER_REAL)[0] <= 120\n"
    )
    done = run_pytest(root, tmp_path)
    assert done.returncode == pytest.ExitCode.OK, done.stdout
