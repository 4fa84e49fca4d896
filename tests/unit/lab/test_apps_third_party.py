"""Tests the console of the lab's mock third-party API, which issues and revokes API keys."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.lab.apps import third_party_api
from tests.harness.clusters.running import wait_until
from tests.harness.network.ports import find_free_ports

PROGRAM = (sys.executable, "-I", third_party_api.__file__)


@pytest.fixture
def console(tmp_path: Path) -> Iterator[Path]:
    socket, (port,) = tmp_path / "console", find_free_ports(1)
    with subprocess.Popen([*PROGRAM, "serve", str(port), str(socket)]) as party:
        wait_until(socket.exists, "the third party serves")
        yield socket
        party.kill()


def run_console(*words: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*PROGRAM, *words], capture_output=True, text=True, check=False)


def test_mock_api_writes_a_new_key_only_to_a_file_that_does_not_exist_yet(
    console: Path, tmp_path: Path
):
    new = tmp_path / "new"
    assert run_console("issue", console, new).returncode == 0
    before = new.read_text()
    again = run_console("issue", console, new)
    assert again.returncode == 1
    assert again.stderr == (
        f"third party: {new} exists, so nothing was issued; remove it first, or name a new file\n"
    )
    assert new.read_text() == before
    assert json.loads(run_console("usage", console).stdout)["accepted"] == [0]


def run_console_on_terminal(*words):
    screen, terminal = os.openpty()
    with os.fdopen(screen) as shown, os.fdopen(terminal, "w") as output:
        subprocess.run([*PROGRAM, *words], stdout=output, check=True)
        return shown.readline()


def test_mock_api_console_prints_readable_text_on_a_terminal(console, tmp_path):
    first = tmp_path / "first"
    assert (
        run_console_on_terminal("issue", console, first)
        == f"key 1 is issued, and written to {first}\n"
    )
    assert run_console_on_terminal("revoke", console).startswith("nothing is revoked")
    run_console("issue", console, tmp_path / "second")
    assert run_console_on_terminal("revoke", console) == "all keys before key 2 are revoked\n"
    assert run_console_on_terminal("revoke", console, "2") == "key 2 is revoked\n"


def test_mock_api_console_prints_text_into_a_pipe_on_request(console, tmp_path):
    assert run_console("issue", console, tmp_path / "first", "--text").stdout.startswith("key 1 ")
    assert run_console("revoke", console, "1", "--text").stdout == "key 1 is revoked\n"


def test_mock_api_console_prints_counts_as_json_when_piped(console, tmp_path):
    for verb, *rest in (("issue", tmp_path / "first"), ("revoke",), ("revoke", "1")):
        assert json.loads(run_console(verb, console, *rest).stdout) == {
            "accepted": [0],
            "refused": 0,
        }


def test_failure_to_create_an_api_key_leaves_no_file(tmp_path: Path) -> None:
    failed = run_console("issue", tmp_path / "nobody", tmp_path / "new")
    assert len(failed.stderr.splitlines()) == 1
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("number", ["2", "0", "-1", "D5ee-P"])
def test_revoking_an_unknown_api_key_number_is_refused(console: Path, tmp_path: Path, number: str):
    run_console("issue", console, tmp_path / "first")
    refused = run_console("revoke", console, number)
    run_console("issue", console, tmp_path / "second")
    assert "revoked" not in run_console("list", console).stdout
    assert refused.returncode == 1
    assert f"no credential has the number {number}; `list` shows the numbers" in refused.stderr
    assert run_console("revoke", console, "2").returncode == 0
    assert run_console("knows", console, tmp_path / "second").returncode == 1
