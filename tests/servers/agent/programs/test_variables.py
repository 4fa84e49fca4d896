"""Tests `exec --secrets-as-env`, which passes secret files as environment variables."""

import os
import resource
import subprocess
import threading
from pathlib import Path

import pytest

from strongroom.agent.mounts.mounts import File
from strongroom.agent.programs.launch import Launch
from strongroom.agent.programs.variables import WipeWatch, read_variables, run_with_variables
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.components.node import running_node, start_agent_command, wait_for_exit
from tests.harness.host.processes import list_children
from tests.harness.polling import poll_until

LARGEST = 32 * os.sysconf("SC_PAGE_SIZE") - len("KEY=\0")
WAITS = ("sh", "-c", "echo started; read line")


@pytest.fixture
async def node(tmp_path):
    async with running_node(tmp_path) as running:
        yield running


async def start(node, values, *words, **owner):
    files = [File(name, SecretBytes(value), **owner) for name, value in values.items()]
    node.mounts["red"].publish(files)
    flags = (f"--run-dir={node.run_directory}", "--service=red", "--secrets-as-env")
    return await start_agent_command("exec", *flags, *words)


async def test_secrets_as_env_flag_copies_each_file_into_a_variable_byte_for_byte(node):
    values = {"ALL": bytes(range(1, 256)), "http_proxy": b" $(id)\n\n", "KEY": b"k" * LARGEST}
    process = await start(node, {**values, "tls.db-key": b"x"}, "--", "env", "-0")
    output, _ = await process.communicate()
    expected = {name.encode() + b"=" + value for name, value in values.items()}
    assert {*expected, b"TLS_DB_KEY=x"} <= set(output.split(b"\0"))
    assert "TLS_DB_KEY" not in (await node.run_exec("red", "env")).stdout


async def test_env_flag_overrides_secret_variable_with_warning(node):
    values = {"key.der": b"\0", "NOT_INHERITED": b"file"}
    words = ("--env=KEY_DER=flag", "--env=NOT_INHERITED", "printenv", "KEY_DER", "NOT_INHERITED")
    done = await wait_for_exit(await start(node, values, *words))
    assert done.stdout == "flag\nfile\n"
    assert "KEY_DER comes from --env" in done.stderr


@pytest.mark.parametrize(
    ("values", "owner", "message"),
    [
        ({"KEY": b"c4nary\0"}, {}, "KEY contains a NUL byte"),
        ({"KEY": b"c4nary".ljust(LARGEST + 1)}, {}, "KEY is too large"),
        ({"A_B": b"c4nary", "a-b": b"c4nary"}, {}, "A_B and a-b would both set"),
        ({"KEY": b"c4nary"}, {"uid": 0, "mode": 0o400}, "may not read the file KEY"),
    ],
)
async def test_program_does_not_start_if_a_secret_cannot_be_an_environment_variable(
    node, values, owner, message
):
    done = await wait_for_exit(await start(node, values, "--", *WAITS, **owner))
    assert done.code == 125
    assert done.stdout == ""
    assert message in done.stderr
    assert "c4nary" not in done.stderr


async def test_exec_refuses_secrets_that_together_exceed_environment_limit(node):
    """The kernel limits the whole environment to a quarter of the stack size limit, so secrets that
    fit one by one may not fit together. The error must say how to leave the largest one out.
    """
    await node.control.close()
    process = await start(node, {"A": b"a" * 100_000, "B": b"b" * 110_000}, "--", *WAITS)
    # At the end of `execve`, the kernel writes the old limit back. Libraries are loaded after that.
    await poll_until(lambda: "libc" in Path(f"/proc/{process.pid}/maps").read_text())
    resource.prlimit(process.pid, resource.RLIMIT_STACK, (800_000, 800_000))
    await node.control.start()
    done = await wait_for_exit(process)
    assert done.code == 125
    assert done.stdout == ""
    assert "add --env B=" in done.stderr


@pytest.mark.threat("T-187")
async def test_secret_environment_variables_reach_the_program_but_not_its_parent_processes(node):
    values = {"LD_PRELOAD": b"/c4nary.so", "PATH": b"/c4nary"}
    process = await start(node, values, "--", *WAITS)
    assert await process.stdout.readline() == b"started\n"
    (init,) = list_children(process.pid)
    (program,) = list_children(init)
    assert [count_canaries(pid) for pid in (process.pid, init, program)] == [0, 0, 2]
    assert (await wait_for_exit(process)).stderr.count("cannot be preloaded") == 1
    done = await wait_for_exit(await start(node, values, "no-such-program"))
    assert done.code == 127
    assert "c4nary" not in done.stderr


def count_canaries(pid):
    parts = (Path(f"/proc/{pid}/{part}").read_bytes() for part in ("environ", "cmdline"))
    return b"".join(parts).count(b"c4nary")


@pytest.mark.threat("T-187")
async def test_program_with_secrets_in_environment_is_stopped_when_all_secret_files_are_wiped(node):
    process = await start(node, {"KEY": b"1"}, "--", "sh", "-c", "echo; exec sleep 50")
    await process.stdout.readline()
    node.mounts["red"].revoke()
    assert (await wait_for_exit(process)).code == 75


@pytest.mark.threat("T-187")
async def test_exec_kills_a_program_that_ignores_sigterm_when_secrets_in_the_environment_expire(
    node,
):
    script = "trap '' TERM; echo; sleep 50; echo $KEY"
    process = await start(node, {"KEY": b"1"}, "--", "sh", "-c", script)
    await process.stdout.readline()
    node.mounts["red"].publish([], complete=False)
    done = await wait_for_exit(process)
    assert done.code == 75
    assert done.stdout == ""


@pytest.mark.parametrize("erase", [Path.unlink, lambda path: path.write_text("")])
def test_environment_has_only_new_values_if_secrets_are_rotated_while_being_read(tmp_path, erase):
    """Otherwise a program could start with a mix of old and new values.

    To force the race, one secret file is a FIFO that blocks the reader until the rotation is done.
    """
    for generation in ("..1", "..2"):
        (tmp_path / generation).mkdir()
    os.mkfifo(tmp_path / "..1/A")
    for name, value in {"..1/B": "old", "..2/A": "new", "..2/B": "new"}.items():
        (tmp_path / name).write_text(value)
    (tmp_path / "..data").symlink_to("..1")
    (tmp_path / "..data.new").symlink_to("..2")

    def rotate():
        with (tmp_path / "..1/A").open("w"):
            (tmp_path / "..data.new").replace(tmp_path / "..data")
            erase(tmp_path / "..1/B")

    threading.Thread(target=rotate, daemon=True).start()
    assert read_variables(tmp_path) == {b"A": b"new", b"B": b"new"}


@pytest.mark.control("T-187", without="agent/programs/variables.py::WipeWatch")
def test_program_with_a_secret_in_its_environment_is_stopped_when_that_secret_expires(
    tmp_path, monkeypatch
):
    def print_after_lease(launch):
        environment = launch.read_variables(launch.mount_path)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        program = subprocess.Popen(launch.argv, env=environment, **pipes)
        (launch.mount_path / "..1/..incomplete").touch()
        for watch in launch.watches:
            watch.look(program.pid)
        printed.append(program.communicate()[0])
        (launch.mount_path / "..1/..incomplete").unlink()

    printed = []
    (tmp_path / "..1").mkdir()
    (tmp_path / "..1/KEY").write_text("leased")
    (tmp_path / "..data").symlink_to("..1")
    launch = Launch(tmp_path, tmp_path, 1, 1, ("/bin/sh", "-c", "read line; echo $KEY"))
    run_with_variables(launch, (), print_after_lease)
    assert printed.pop() == b""
    monkeypatch.setattr(WipeWatch, "look", lambda *_: None)
    run_with_variables(launch, (), print_after_lease)
    assert printed.pop() == b"leased\n"
