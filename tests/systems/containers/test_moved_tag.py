"""Runs the commands of docs/how-to/signed-images.md#try-a-moved-tag-in-the-lab unchanged.

No later test can use the running lab, because the commands end by restarting Docker.
"""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.containers.machine import DockerHost
from tests.harness.documentation.how_to_pages import PAGES, read_page_commands
from tests.harness.documentation.pages import read_section

PLACE = "signed-images#try-a-moved-tag-in-the-lab"


@pytest.fixture
def engine_restart() -> Iterator[None]:
    yield
    DockerHost().power_cut()


@pytest.mark.usefixtures("lab", "engine_restart")
def test_signing_tutorial_shows_that_an_unsigned_image_is_refused_despite_a_trusted_tag(
    tmp_path: Path,
):
    results = []
    for command in read_page_commands(PLACE):
        typed = command.replace("/tmp/lab-", f"{tmp_path}/")
        typed = typed.replace("docker compose ", "docker-compose ")
        done = subprocess.run(
            ["bash", "-o", "pipefail", "-c", typed],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
        )
        if command.endswith("green.yml up -d"):
            results.append((done.returncode == 0, done.stdout + done.stderr))
        else:
            assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        assert " wc -c " not in command or int(done.stdout.split()[0]) > 0
    assert [is_started for is_started, _ in results] == [True, False, True], results
    (shown,) = re.findall(r"^\.\.\. .*$", read_section(PAGES, PLACE), re.MULTILINE)
    assert re.search(".*".join(map(re.escape, shown.split("..."))), results[1][1]), results[1][1]
    assert list(tmp_path.iterdir()) == []
