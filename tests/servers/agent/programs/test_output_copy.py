"""Tests the exit code of `exec` when the process that copies its output is slow, stalls or dies."""

import asyncio
import os
import subprocess
from pathlib import Path

import pytest

from strongroom.agent.cli import zipapp
from strongroom.agent.mounts.mounts import File
from strongroom.agent.programs import output_copy
from strongroom.agent.programs.output_copy import Captured, write_all
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.components.node import EXEC_TIMEOUT_S, PYTHON, node_in_thread

PROGRESS, COMPLETE = r"printf '\377'", r"printf '\0'"


async def test_write_all_loses_no_data_on_nonblocking_pipe() -> None:
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    data = bytes(range(250)) * 1_200

    def write() -> None:
        write_all(writing, data)
        os.close(writing)

    with os.fdopen(reading, "rb") as stream:
        task = asyncio.create_task(asyncio.to_thread(write))
        async with asyncio.timeout(EXEC_TIMEOUT_S):
            assert await asyncio.to_thread(stream.read) == data
            await task


@pytest.mark.parametrize(
    ("reports", "limits", "program", "code"),
    [
        (COMPLETE, {}, "server", 0),
        (f"{PROGRESS}; kill -9 $$", {}, "job", 125),
        ("exec sleep 600", {"STALLED_S": 0.1}, "server", 125),
        ("exec sleep 600", {"STALLED_S": 0.1}, "signalled job", 125),
        (f"sleep 0.3; {COMPLETE}", {"STALLED_S": 0.1, "FINISH_S": 0.1}, "job", 0),
        (f"while {PROGRESS}; do :; done", {"FINISH_S": 0.1}, "server", 125),
        (f"for i in $(seq 8); do {PROGRESS}; sleep .3; done; {COMPLETE}", {"STALLED_S": 2}, "", 0),
    ],
    ids=["ends", "dies", "stalls", "stalls-after-signal", "job-waits", "never-ends", "is-slow"],
)
def test_exec_exits_with_125_if_it_cannot_forward_all_output_of_the_program(
    monkeypatch, reports, limits, program, code
):
    for name, seconds in limits.items():
        monkeypatch.setattr(output_copy, name, seconds)
    reading, writing = os.pipe()
    actions = [(os.POSIX_SPAWN_DUP2, writing, 1)]
    copier = os.posix_spawnp("sh", ["sh", "-c", reports], os.environ, file_actions=actions)
    os.close(writing)
    captured = Captured(copier, reading, {}, is_job="job" in program)
    assert captured.finish(was_signalled="signalled" in program) == code
    assert not Path(f"/proc/{copier}").exists()


@pytest.mark.needs_root
def test_exec_still_reports_a_failure_to_forward_output_after_restarting_its_program(
    tmp_path: Path,
):
    """Exit code 125 tells the caller that `exec` could not write some of the program's output. Here
    the program is restarted by a rotation and then succeeds. `exec` must still report the earlier
    loss, and must not mistake it for a crash that calls for another restart.
    """
    script = "grep -q new /run/secrets/db || { echo lost; echo ready >&2; exec sleep 600; }"
    with node_in_thread(tmp_path) as node, Path("/dev/full").open("wb") as full:
        node.logged.add("red")
        words = [*node.build_exec_prefix("red", "--restart-on-change"), "sh", "-c", script]
        with subprocess.Popen(words, stdout=full, stderr=subprocess.PIPE, cwd="/") as process:
            try:
                assert process.stderr.readline() == b"ready\n"
                node.mounts["red"].publish([File("db", SecretBytes(b"new"))])
                assert process.wait(EXEC_TIMEOUT_S) == 125
            finally:
                process.kill()


@pytest.mark.needs_root
def test_exec_run_from_zipapp_forwards_output_with_logging_enabled_or_disabled(tmp_path: Path):
    """`exec` imports its output and logging modules lazily, so the zipapp build could omit them."""
    archive, output = tmp_path / "archive", tmp_path / "output"
    zipapp.build(archive)
    with node_in_thread(tmp_path) as node, output.open("wb") as file:
        for node.logged in (set(), {"red"}):
            words = [PYTHON, "-IS", archive, *node.build_exec_prefix("red")[3:], "echo", "copied"]
            subprocess.run(words, stdout=file, cwd="/", timeout=EXEC_TIMEOUT_S, check=True)
    assert output.read_text() == "copied\n" * 2
