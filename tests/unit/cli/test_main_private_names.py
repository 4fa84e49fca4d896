"""The commands keep working if a future Python renames argparse's private attributes."""

import argparse
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

START = """
import argparse, sys
assert not hasattr(argparse.ArgumentParser(), "_actions")
from strongroom.{package}.cli.main import main
sys.exit(main())
"""
PRIVATE = re.compile(r"\b_(?!colorize\b)[A-Za-z]")


@pytest.fixture
def run(tmp_path, home):
    source = Path(argparse.__file__).read_text()
    (tmp_path / "argparse.py").write_text(PRIVATE.sub(r"_renamed\g<0>", source))

    def run(package, *words):
        return subprocess.run(
            [sys.executable, "-c", START.format(package=package), *words],
            env=os.environ | {"PYTHONPATH": str(tmp_path)},
            capture_output=True, text=True, check=False,
        )  # fmt: skip

    return run


def test_command_runs_if_private_attributes_of_argparse_are_renamed(run):
    done = run("cluster", "context", "ls", "--format", "json")
    assert done.returncode == 0
    assert done.stderr == ""


@pytest.mark.parametrize(
    ("package", "words", "flag"),
    [("cluster", "service create", "--replicas"), ("agent", "exec", "--service")],
)
def test_help_lists_flags_if_private_attributes_of_argparse_are_renamed(run, package, words, flag):
    done = run(package, *words.split(), "--help")
    assert done.returncode == 0
    assert done.stderr == ""
    assert f"\n  {flag}" in done.stdout


@pytest.mark.parametrize(
    ("package", "words"),
    [
        ("cluster", "secret canary"),
        ("cluster", "secret ls --format canary"),
        ("cluster", "secret ls --nope=canary"),
        ("agent", "ls --nope=canary"),
    ],
)
def test_usage_error_echoes_no_input_if_private_attributes_of_argparse_are_renamed(
    run, package, words
):
    done = run(package, *words.split())
    assert done.returncode == 2, done.stderr
    assert "canary" not in done.stderr
