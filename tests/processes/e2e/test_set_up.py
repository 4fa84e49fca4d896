"""Test which packages and which Python `tools/setup_venv.sh` uses, and when it reinstalls."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
DEVELOPMENT_LOCK = "tools/locks/requirements-dev.lock"
PYTHON = """#!/bin/sh
case "$*" in
*"-m pip"*) echo "$*" >>calls ;;
*"-m venv"*) echo "venv by ${0##*/}" >>calls; mkdir -p .venv/bin; ln -sf "$0" .venv/bin/python ;;
*base_prefix*) realpath "$0" ;;
esac
"""
"""A fake Python interpreter that records its calls of pip and venv."""


def set_up(checkout, *arguments):
    command = [ROOT / "tools" / "setup_venv.sh", *arguments]
    return subprocess.run(command, cwd=checkout, capture_output=True, text=True, check=False)


@pytest.fixture
def checkout(tmp_path):
    for name in ("requirements.lock", "tools", "strongroom", "pyproject.toml"):
        (tmp_path / name).symlink_to(ROOT / name)
    for name in ("first", "second"):
        (tmp_path / name).write_text(PYTHON)
        (tmp_path / name).chmod(0o755)
    return tmp_path


def list_work(checkout, scope, python=""):
    """Run `setup_venv.sh` in `checkout`, and return a list of what the script did.

    The list has one entry for each virtual environment that it created, and one for each
    requirements lock file that it installed.
    """
    (checkout / "calls").write_text("")
    done = set_up(checkout, scope, python and checkout / python)
    assert done.returncode == 0, done.stderr
    return re.findall(r"venv by \w+|\S+\.lock", (checkout / "calls").read_text())


def test_venv_setup_skips_dependency_sets_that_are_already_installed(checkout):
    assert list_work(checkout, "lab", "first") == ["venv by first", ".venv/lab.lock"]
    assert list_work(checkout, "lab", "first") == []
    assert list_work(checkout, "all", "first") == [DEVELOPMENT_LOCK]
    assert list_work(checkout, "lab", "first") == []


def test_lab_virtualenv_has_the_runtime_dependencies_but_no_developer_tools(checkout):
    list_work(checkout, "lab", "first")
    runtime, lab = (
        set(re.findall(r"^([\w-]+)==", (checkout / name).read_text(), re.MULTILINE))
        for name in ("requirements.lock", ".venv/lab.lock")
    )
    assert runtime | {"detect-secrets"} < lab
    assert lab.isdisjoint({"mypy", "pytest", "ruff", "grpcio-tools"})


def test_venv_keeps_its_python_interpreter_until_a_different_one_is_requested(checkout):
    list_work(checkout, "all", "first")
    assert list_work(checkout, "all") == []
    assert list_work(checkout, "all", "second") == ["venv by second", DEVELOPMENT_LOCK]


def test_locked_dependencies_are_reinstalled_after_another_tool_replaced_a_package(checkout):
    package = checkout / ".venv/lib/python3.14/site-packages/h11-0.16.dist-info"
    package.mkdir(parents=True)
    list_work(checkout, "all", "first")
    package.rename(package.with_name("h11-0.17.dist-info"))
    assert list_work(checkout, "all") == [DEVELOPMENT_LOCK]


def test_venv_without_pip_is_recreated(tmp_path):
    """Pressing Ctrl-C while a venv is being created can leave it without pip. If `setup_venv.sh`
    reused that venv, every later package installation would fail.
    """
    for empty in (DEVELOPMENT_LOCK, "strongroom/__init__.py", "pyproject.toml"):
        (tmp_path / empty).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / empty).touch()
    make_venv = [sys.executable, "-m", "venv", "--without-pip", ".venv"]
    subprocess.run(make_venv, cwd=tmp_path, check=True)
    ask_pip = [tmp_path / ".venv" / "bin" / "python", "-m", "pip", "--version"]
    assert subprocess.run(ask_pip, capture_output=True, check=False).returncode != 0
    set_up(tmp_path, "all")  # there is no package here to install, so it fails in the end
    subprocess.run(ask_pip, check=True)
