"""Entry points used by earlier releases' docs, systemd units and images still work."""

import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.harness.release.releases import NEW, RELEASED

OFFERING = ("README.md", "docs/**/*.md", "packaging/systemd/*", "lab/compose/*.sh", "Dockerfile")


def find_offered(release, pattern):
    texts = (file.read_text() for files in OFFERING for file in release.source.glob(files))
    return {found for text in texts for found in re.findall(pattern, text, re.MULTILINE)}


def is_program(module):
    spec = find_spec(module)
    if spec is not None and spec.submodule_search_locations:
        return find_spec(f"{module}.__main__") is not None
    return spec is not None and '__name__ == "__main__"' in Path(spec.origin).read_text()


@pytest.mark.parametrize("release", RELEASED[1:], ids=str)
def test_modules_that_a_release_documents_still_run_with_python_m(release):
    """Release 0.1.0 is left out, because it had no package `strongroom`."""
    modules = find_offered(release, r"\s-m\s+(strongroom(?:\.\w+)*)")
    assert "strongroom.agent.cli.zipapp" in modules
    assert [module for module in modules if not is_program(module)] == []
    subprocess.run([sys.executable, "-Ic", f"import {', '.join(modules)}"], check=True)


@pytest.mark.parametrize("release", RELEASED, ids=str)
def test_commands_and_flags_used_by_released_systemd_units_still_exist(release):
    commands = find_offered(release, r"^ExecStart=.*?/bin/(strongroom\S*) (.*?)(?: -- .*)?$")
    assert commands
    for program, words in commands:
        argv = [NEW.program("python"), "-I", NEW.program(program), *words.split(), "--help"]
        page = subprocess.run(argv, capture_output=True, text=True, check=True).stdout
        assert set(re.findall(r"--[\w-]+", words)) <= set(re.findall(r"--[\w-]+", page))


@pytest.mark.parametrize("release", RELEASED[1:], ids=str)
@pytest.mark.parametrize("program", ["strongroom", "strongroom-agent"])
def test_launcher_scripts_of_earlier_releases_still_start_the_current_programs(release, program):
    launcher = release.source / "packaging/bin" / program
    subprocess.run([sys.executable, "-I", launcher, "--version"], check=True)
