"""A service's uid has a name, a group and a home, which only its programs see."""

import asyncio
import pwd
import shlex
import sys
from dataclasses import replace

import pytest

from strongroom.agent.programs.confinement.account import choose_user_name
from tests.harness.components.node import running_node, wait_for_exit
from tests.servers.agent.programs.services import build_command_of_agent

HOME = "/run/strongroom-exec/home"


@pytest.fixture
async def node(tmp_path):
    async with running_node(tmp_path) as running:
        yield running


async def start(node, script, *flags, prepare="true", is_health_check=False):
    """Start the shell script `script` under `strongroom-agent exec`, and return the process.

    It starts in a new mount namespace, in which the shell commands `prepare` first run as root.
    """
    words = [sys.executable, "-m", "strongroom.agent.cli.main", "exec", "--service", "red"]
    words += ["--run-dir", str(node.run_directory), *flags, "--"]
    if is_health_check:
        words = build_command_of_agent(node.run_directory, "red", node.ids["red"])
    words += ["sh", "-ec", script]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), asyncio.subprocess.PIPE)
    outer = f"{prepare}\nexec {shlex.join(words)}"
    return await asyncio.create_subprocess_exec(
        "unshare", "--mount", "sh", "-ec", outer, cwd="/", **pipes
    )


@pytest.mark.parametrize("is_health_check", [False, True])
async def test_service_uid_gets_user_name_and_writable_home_directory(node, is_health_check):
    script = "touch ~red/file; echo $(id -un) $(id -gn) $USER $LOGNAME $HOME ~red $(id -un 0)"
    process = await start(node, script, prepare="umask 077", is_health_check=is_health_check)
    done = await wait_for_exit(process)
    assert done.stdout == f"red red red red / {HOME} root\n"
    assert done.stderr == ""


@pytest.mark.threat("T-19")
async def test_passwd_entry_is_read_only_and_hidden_from_host_and_other_services(node):
    writable = "find /etc/passwd /etc/group /run/strongroom-exec -writable"
    process = await node.start_exec("red", "sh", "-c", f"touch ~red/a; echo $({writable}); read x")
    assert await process.stdout.readline() == f"{HOME} {HOME}/a\n".encode()
    with pytest.raises(KeyError):
        pwd.getpwuid(node.uids["red"])
    other = await node.run_exec("blue", "sh", "-c", f"ls {HOME} && ! getent passwd red")
    assert other.code == 0
    assert other.stdout == ""
    await wait_for_exit(process)


@pytest.mark.parametrize(("given", "home"), [("/srv/a", "/srv/a"), ("/a:b", HOME), ("/\nb", HOME)])
async def test_passwd_entry_uses_home_directory_from_env_flag_if_the_path_is_valid(
    node, given, home
):
    flags = ("--env", f"HOME={given}", "--env", "USER=own")
    assert (
        await wait_for_exit(await start(node, "echo ~red $USER", *flags))
    ).stdout == f"{home} own\n"


def test_service_user_name_never_collides_with_existing_account_or_group():
    assert choose_user_name("root", 62_001) == choose_user_name("tty", 62_001) == "strongroom-62001"
    assert choose_user_name("web", pwd.getpwnam("games").pw_uid) == ""


async def test_no_passwd_entry_is_added_if_the_hosts_name_service_already_knows_the_uid(node):
    node.control._describe = lambda name: replace(node.describe(name), has_account=True)
    process = await start(node, "grep -c ^red: /etc/passwd", is_health_check=True)
    assert (await wait_for_exit(process)).stdout == "0\n"


async def test_passwd_entry_is_restored_after_host_replaces_passwd_file(node, tmp_path):
    etc = tmp_path / "etc"
    prepare = f"mkdir -m 755 {etc}; cp /etc/passwd /etc/group /etc/ld.so.cache {etc}"
    script = "id -un; read x; until id -un 2>/dev/null >&2; do sleep 0.1; done; id -un; id -u new"
    process = await start(node, script, prepare=f"{prepare}; mount --bind {etc} /etc")
    assert await process.stdout.readline() == b"red\n"
    (etc / "passwd+").write_text("new:x:7:7::/:/bin/sh")
    (etc / "passwd+").chmod(0o644)
    (etc / "passwd+").rename(etc / "passwd")
    assert (await wait_for_exit(process, b"\n")).stdout == "red\n7\n"


async def test_exec_starts_program_when_run_directory_is_read_only(node):
    prepare = (
        "mount -nt tmpfs run /run; mkdir /run/secrets /run/strongroom; mount -nro remount /run"
    )
    done = await wait_for_exit(await start(node, "cat /run/secrets/db", prepare=prepare))
    assert done.code == 0
    assert done.stdout == "red-value"
    assert "/run/strongroom-exec" in done.stderr
