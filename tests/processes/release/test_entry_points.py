"""Entry points used by the previous release's docs, systemd units and images still work."""

import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.harness.release.releases import NEW, PREVIOUS

OFFERING = ("README.md", "docs/**/*.md", "packaging/systemd/*", "lab/compose/*.sh", "Dockerfile")


def find_offered(pattern):
    texts = (file.read_text() for files in OFFERING for file in PREVIOUS.source.glob(files))
    return {found for text in texts for found in re.findall(pattern, text, re.MULTILINE)}


def is_program(module):
    spec = find_spec(module)
    if spec is not None and spec.submodule_search_locations:
        return find_spec(f"{module}.__main__") is not None
    return spec is not None and '__name__ == "__main__"' in Path(spec.origin).read_text()


def test_modules_that_the_previous_release_documents_still_run_with_python_m():
    modules = find_offered(r"\s-m\s+(strongroom(?:\.\w+)*)")
    assert "strongroom.agent.cli.zipapp" in modules
    assert [module for module in modules if not is_program(module)] == []
    subprocess.run([sys.executable, "-Ic", f"import {', '.join(modules)}"], check=True)


def test_commands_and_flags_used_by_released_systemd_units_still_exist():
    commands = find_offered(r"^ExecStart=.*?/bin/(strongroom\S*) (.*?)(?: -- .*)?$")
    assert commands
    for program, words in commands:
        argv = [NEW.program("python"), "-I", NEW.program(program), *words.split(), "--help"]
        page = subprocess.run(argv, capture_output=True, text=True, check=True).stdout
        assert set(re.findall(r"--[\w-]+", words)) <= set(re.findall(r"--[\w-]+", page))


@pytest.mark.parametrize("program", ["strongroom", "strongroom-agent"])
def test_launcher_scripts_of_the_previous_release_still_start_the_current_programs(program):
    launcher = PREVIOUS.source / "packaging/bin" / program
    subprocess.run([sys.executable, "-I", launcher, "--version"], check=True)
