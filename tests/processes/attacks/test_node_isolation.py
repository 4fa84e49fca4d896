"""Service red attacks service blue on the same node, from inside red's sandbox.

Each test also runs its attack without the protection, to prove that the attack itself works.
"""

import asyncio
import errno
import json
import os
import shutil
import stat
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.harness.clusters.command_line import CommandResult
from tests.harness.components.node import PYTHON, Node, running_node, wait_for_exit
from tests.harness.host.mounts import reachable_directory
from tests.harness.host.processes import read_environments_and_command_lines

READ = "import sys; print(open(sys.argv[1]).read())"
CONNECT = (
    "import socket, sys\n"
    "s = socket.socket(socket.AF_UNIX); s.connect(sys.argv[1])\n"
    's.sendall(b\'{"v":1,"op":"get","name":"db"}\\n\')\n'
    "print(s.makefile().read())"
)
LIST = "import os, sys; print(os.listdir(int(sys.argv[1])))"
# Prints the errno of each system call, tried where it would do nothing: 0 is success.
SYSTEM_CALLS = """
import ctypes, json, os
libc = ctypes.CDLL(None, use_errno=True)
buffer = ctypes.create_string_buffer(8)
class Vec(ctypes.Structure):
    _fields_ = [("base", ctypes.c_void_p), ("size", ctypes.c_size_t)]
vec = Vec(ctypes.addressof(buffer), 8)
remote = ctypes.byref(vec)
def attempt(call, *arguments):
    pid = os.fork()
    if pid == 0:
        os._exit(0 if call(*arguments) >= 0 else ctypes.get_errno())
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
def read_memory():
    return libc.process_vm_readv(os.getpid(), remote, 1, remote, 1, 0)
def syscall(number, *arguments):
    return libc.syscall(number, *arguments)
numbers = {"x86_64": (250, 425, 56), "aarch64": (219, 425, 220)}[os.uname().machine]
null = os.open("/dev/null", os.O_RDONLY)
print(json.dumps({
    "ptrace": attempt(libc.ptrace, 0, 0, 0, 0),
    "process_vm_readv": attempt(read_memory),
    "unshare_user": attempt(libc.unshare, 0x10000000),
    "clone_user": attempt(syscall, numbers[2], 0x10000000 | 17, 0, 0, 0, 0),
    "setns": attempt(libc.setns, os.open("/proc/self/ns/mnt", os.O_RDONLY), 0),
    "tiocsti": attempt(libc.ioctl, null, 0x5412, b"x"),
    "keyctl": attempt(syscall, numbers[0], 0, -3, 0),
    "io_uring_setup": attempt(syscall, numbers[1], 1, ctypes.create_string_buffer(256)),
}))
"""
WAIT = "import sys; print('ready', flush=True); sys.stdin.read()"


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    """A running node whose files are under a directory that every user can enter.

    A private parent directory would hide mistakes in the permissions that the agent sets.
    """
    with reachable_directory() as directory:
        async with running_node(directory) as running:
            yield running


async def run_outside(uid: int, script: str, *arguments: str) -> CommandResult:
    """Run a Python script as `uid`, without the sandbox in which the agent runs services."""
    identity = ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups"]
    return await run_plain([*identity, PYTHON, "-I", "-c", script, *arguments])


async def run_plain(command: list[str], cwd: Path | None = None) -> CommandResult:
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        *command, stdin=pipe, stdout=pipe, stderr=pipe, cwd=cwd
    )
    return await wait_for_exit(process)


@pytest.mark.threat("T-19")
@pytest.mark.control("T-19", without="agent/programs/sandbox.py::exec_service")
async def test_service_cannot_read_file_of_another_service(node: Node) -> None:
    """Inside a service's sandbox, the other service's secret file is not visible. A process with
    the same uid outside the sandbox must be stopped too, by file permissions.
    """
    path = str(node.mounts_root / "blue" / "db")
    assert "FileNotFoundError" in (await node.run_python("red", READ, path)).stderr
    assert "PermissionError" in (await run_outside(node.uids["red"], READ, path)).stderr
    assert (await run_outside(node.uids["blue"], READ, path)).stdout == "blue-value\n"


@pytest.mark.threat("T-19")
async def test_service_cannot_connect_to_socket_of_another_service(node: Node) -> None:
    """Inside a service's sandbox, the other service's socket is not visible. A process with the
    same uid outside the sandbox must be stopped too, by file permissions.
    """
    path = str(node.workload.socket_path("blue"))
    assert "FileNotFoundError" in (await node.run_python("red", CONNECT, path)).stderr
    assert "PermissionError" in (await run_outside(node.uids["red"], CONNECT, path)).stderr
    assert "blue-value" in (await run_outside(node.uids["blue"], CONNECT, path)).stdout


@pytest.mark.threat("T-19")
async def test_socket_of_a_service_refuses_other_uids_even_if_it_is_world_writable(node: Node):
    path = node.workload.socket_path("blue")
    path.parent.chmod(0o755)
    path.chmod(0o666)
    refused = await run_outside(node.uids["red"], CONNECT, str(path))
    assert "permission_denied" in refused.stdout
    assert "blue-value" not in refused.stdout
    assert "blue-value" in (await run_outside(node.uids["blue"], CONNECT, str(path))).stdout


@pytest.mark.threat("T-19")
async def test_service_cannot_connect_to_control_socket_of_agent(node: Node) -> None:
    script = CONNECT.replace('"op":"get","name":"db"', '"op":"status"')
    path = str(node.control.path)
    assert "FileNotFoundError" in (await node.run_python("red", script, path)).stderr
    assert "PermissionError" in (await run_outside(node.uids["red"], script, path)).stderr
    assert '"ok": true' in (await run_plain([PYTHON, "-c", script, path])).stdout


async def find_service_pid(supervisor: int) -> int:
    """Return the pid, as the host sees it, of a service's sandboxed program.

    `supervisor` is the pid of the process that started the sandbox, the program's grandparent.
    """
    pid = supervisor
    for _ in range(2):
        children = Path(f"/proc/{pid}/task/{pid}/children")
        pid = int((await asyncio.to_thread(children.read_text)).split()[0])
    return pid


@pytest.mark.threat("T-19")
async def test_service_cannot_read_secrets_of_another_through_proc(node: Node) -> None:
    blue = await node.start_exec("blue", PYTHON, "-I", "-c", WAIT)
    assert blue.stdout is not None
    assert await blue.stdout.readline() == b"ready\n"
    path = f"/proc/{await find_service_pid(blue.pid)}/root/run/secrets/db"
    try:
        assert "FileNotFoundError" in (await node.run_python("red", READ, path)).stderr
        listing = "import os; print([p for p in os.listdir('/proc') if p.isdigit()])"
        assert (await node.run_python("red", listing)).stdout == "['2']\n"
        assert "PermissionError" in (await run_outside(node.uids["red"], READ, path)).stderr
        assert (await run_outside(node.uids["blue"], READ, path)).stdout == "blue-value\n"
    finally:
        await wait_for_exit(blue)


@pytest.mark.threat("T-19")
async def test_service_cannot_use_ptrace_or_leave_its_namespaces(node: Node) -> None:
    """The service's sandbox must refuse these system calls. To prove that the refusal comes from
    the sandbox and not from the host, the test also checks that ptrace works outside it.

    Namespace calls get no such check, because some hosts forbid them anyway.
    """
    inside = json.loads((await node.run_python("red", SYSTEM_CALLS)).stdout)
    outside = json.loads((await run_outside(node.uids["red"], SYSTEM_CALLS)).stdout)
    assert set(inside.values()) == {errno.EPERM}
    assert outside["ptrace"] == 0
    assert outside["process_vm_readv"] == 0
    assert outside["tiocsti"] == errno.ENOTTY
    assert set(inside) == set(outside)


@pytest.mark.threat("T-19")
async def test_service_cannot_write_secrets_or_unmount_directories(node: Node) -> None:
    write = "open('/run/secrets/planted', 'w')"
    assert "OSError" in (await node.run_python("red", write)).stderr
    unmount = (
        "import ctypes, sys\n"
        "libc = ctypes.CDLL(None, use_errno=True)\n"
        "print(libc.umount2(sys.argv[1].encode(), 2), ctypes.get_errno())"
    )
    path = str(node.mounts_root)
    assert (await node.run_python("red", unmount, path)).stdout == "-1 1\n"
    blue = str(node.mounts_root / "blue")
    assert (await run_plain([PYTHON, "-c", unmount, blue])).stdout == "0 0\n"


@pytest.mark.threat("T-19")
async def test_mount_table_of_service_lists_no_other_service(node: Node) -> None:
    show = "print(open('/proc/self/mountinfo').read())"
    table = (await node.run_python("red", show)).stdout
    blue = f" {node.mounts_root / 'blue'} "
    assert " /run/secrets " in table
    assert blue not in table
    assert blue in (await run_outside(node.uids["red"], show)).stdout


@pytest.mark.threat("T-19")
async def test_service_cannot_escape_its_sandbox_through_an_inherited_descriptor_or_cwd(node: Node):
    directory = os.open(node.mounts_root, os.O_RDONLY)
    os.set_inheritable(directory, True)
    script = LIST.replace("int(sys.argv[1])", "int(sys.argv[1]) if len(sys.argv) > 1 else '.'")
    command = [sys.executable, "-m", "strongroom.agent.cli.main", "exec", "--service", "red"]
    command += ["--run-dir", str(node.run_directory), "--", PYTHON, "-I", "-c", script]
    pipe = asyncio.subprocess.PIPE
    try:
        for arguments, prefix in (([str(directory)], command), ([str(directory)], command[-4:])):
            process = await asyncio.create_subprocess_exec(
                *prefix, *arguments, stdin=pipe, stdout=pipe, stderr=pipe, pass_fds=[directory]
            )
            done = await wait_for_exit(process)
            assert ("Bad file descriptor" in done.stderr) is (prefix is command)
            assert ("blue" in done.stdout) is (prefix is not command)
    finally:
        os.close(directory)
    inside = await run_plain(command, cwd=node.mounts_root)
    assert inside.code == 0
    assert inside.stdout == "[]\n"
    assert "blue" in (await run_plain(command[-4:], cwd=node.mounts_root)).stdout


@pytest.mark.threat("T-19")
async def test_service_gains_no_privileges_from_setuid_program(node: Node) -> None:
    program = node.mounts_root.parent / "whoami"
    shutil.copyfile("/usr/bin/id", program)
    program.chmod(stat.S_ISUID | 0o755)
    uid = node.uids["red"]
    assert (await node.run_exec("red", str(program), "-u")).stdout == f"{uid}\n"
    identity = ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups"]
    assert (await run_plain([*identity, str(program), "-u"])).stdout == "0\n"


@pytest.mark.threat("T-19")
async def test_secret_value_is_in_no_process_environment_or_command_line(node: Node) -> None:
    red = await node.start_exec("red", PYTHON, "-I", "-c", WAIT, "planted-value")
    assert red.stdout is not None
    assert await red.stdout.readline() == b"ready\n"
    try:
        everything = await asyncio.to_thread(read_environments_and_command_lines)
        assert b"planted-value" in everything
        assert b"red-value" not in everything
    finally:
        await wait_for_exit(red)
