"""The agent's sockets serve only well-formed requests from a live process with an allowed uid."""

import asyncio
import json
import os
import resource
import socket
import stat
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from structlog.testing import capture_logs

import strongroom.agent.workload.call
from strongroom.agent.features.vault_api import kv
from strongroom.agent.workload.call import Refused, call, short_address
from strongroom.agent.workload.peers import attested
from strongroom.agent.workload.socket import ControlServer, WorkloadServer
from strongroom.cluster.protocol.errors import AlreadyExists, PermissionDenied, TooManyRequests
from tests.harness.components.node import PYTHON, InMemoryLocalApi
from tests.harness.host.mounts import reachable_directory

UID, GID = os.geteuid(), os.getegid()


@pytest.fixture
async def workload(tmp_path: Path) -> AsyncIterator[WorkloadServer]:
    held = InMemoryLocalApi(
        {"red": {"db": b"red\x00\xff\n", "big": b"x" * 511_999}, "blue": {"db": b"blue"}}
    )
    server = WorkloadServer(tmp_path / "run", held, kv.handle_request)
    await server.open("red", "red", UID, GID)
    yield server
    await server.close_all()


async def call_socket(path: Path, operation: str, name: str | None = None) -> bytes:
    return await asyncio.to_thread(call, path, operation, name)


async def send(path: Path, raw: bytes) -> dict[str, object]:
    """Send the bytes `raw` to the agent's Unix socket at `path`, and return the first line of the
    response, parsed as JSON.
    """
    reader, writer = await asyncio.open_unix_connection(str(path))
    try:
        writer.write(raw)
        writer.write_eof()
        header: dict[str, object] = json.loads(await reader.readline())
        return header
    finally:
        writer.close()


async def test_socket_returns_binary_and_maximum_size_secrets_unchanged(workload: WorkloadServer):
    path = workload.socket_path("red")
    assert await call_socket(path, "get", "db") == b"red\x00\xff\n"
    assert await call_socket(path, "get", "big") == b"x" * 511_999


async def test_ls_request_lists_the_secrets_of_the_calling_service(workload: WorkloadServer):
    rows = json.loads(await call_socket(workload.socket_path("red"), "ls"))
    assert [row["name"] for row in rows] == ["big", "db"]


async def test_missing_secret_gives_permission_denied(workload: WorkloadServer) -> None:
    """Missing and forbidden secrets give the same error, so a service cannot learn the names of
    other services' secrets.
    """
    with pytest.raises(Refused) as refusal:
        await call_socket(workload.socket_path("red"), "get", "nope")
    assert refusal.value.code == "permission_denied"


@pytest.mark.needs_root
async def test_service_socket_is_accessible_only_to_the_user_and_group_of_the_service(
    tmp_path: Path,
):
    """The socket has mode 0660 and the service's uid and gid, and its directory has mode 0750."""
    server = WorkloadServer(tmp_path / "run", InMemoryLocalApi({"red": {}}))
    path = await server.open("red", "red", 61_001, 61_002)
    try:
        found = path.stat()
        assert found.st_uid == 61_001
        assert found.st_gid == 61_002
        assert stat.S_IMODE(found.st_mode) == 0o660
        assert stat.S_IMODE(path.parent.stat().st_mode) == 0o750
        assert path.parent.stat().st_gid == 61_002
    finally:
        await server.close_all()
    assert not path.exists()


@pytest.mark.threat("T-19")
@pytest.mark.needs_root
async def test_service_socket_refuses_a_caller_with_the_wrong_uid(tmp_path: Path) -> None:
    """Even root is refused, because it does not have the service's uid."""
    server = WorkloadServer(tmp_path / "run", InMemoryLocalApi({"red": {"db": b"v"}}))
    path = await server.open("red", "red", 61_001, 61_001)
    try:
        with pytest.raises(Refused) as refusal:
            await call_socket(path, "get", "db")
        assert refusal.value.code == "permission_denied"
    finally:
        await server.close_all()


UNPRIVILEGED_AGENT = """
import asyncio, concurrent.futures.thread, os, sys  # before the interpreter's home closes
from pathlib import Path
from strongroom.agent.features.vault_api import kv
from strongroom.agent.workload.socket import WorkloadServer
from tests.harness.components.node import InMemoryLocalApi
async def main():
    os.setgroups([])
    os.setresgid(10_000, 10_000, 10_000)
    os.setresuid(10_000, 10_000, 10_000)
    path = Path(sys.argv[1])
    server = WorkloadServer(path.parent, InMemoryLocalApi({"red": {"db": b"v1"}}))
    await server.open_at(path, "red", 10_000, 61_002, None)
    print("ready", flush=True)
    await asyncio.to_thread(sys.stdin.readline)
    await server.close_all()
asyncio.run(main())
"""


@pytest.mark.needs_root
async def test_agent_without_linux_capabilities_can_serve_a_socket_in_a_volume() -> None:
    """An unprivileged agent cannot chown a socket to a service's group. The socket inherits that
    group from its setgid directory instead, so the service can connect and unrelated users cannot.
    """
    with reachable_directory() as parent:
        directory = parent / "red"
        directory.mkdir()
        os.chown(directory, 10_000, 61_002)
        directory.chmod(0o2750)
        path = directory / "workload.sock"
        pipe = asyncio.subprocess.PIPE
        command = [sys.executable, "-c", UNPRIVILEGED_AGENT, str(path)]
        agent = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe)
        assert agent.stdout is not None
        assert await agent.stdout.readline() == b"ready\n"
        try:
            assert path.stat().st_uid == 10_000
            assert path.stat().st_gid == 61_002
            assert "v1" in await asyncio.to_thread(get_as, 61_001, 61_002, path)
            assert "PermissionError" in await asyncio.to_thread(get_as, 61_003, 61_003, path)
        finally:
            await agent.communicate(b"\n")


def get_as(uid: int, gid: int, path: Path) -> str:
    """Request the secret `db` from the Unix socket `path`, in a process with the given uid and gid.
    Return that process's output: the raw response, or an error's traceback.
    """
    identity = ["setpriv", f"--reuid={uid}", f"--regid={gid}", "--clear-groups"]
    script = (
        "import socket, sys\n"
        "s = socket.socket(socket.AF_UNIX); s.connect(sys.argv[1])\n"
        's.sendall(b\'{"v":1,"op":"get","name":"db"}\\n\')\n'
        "print(s.makefile().read())"
    )
    command = [*identity, PYTHON, "-I", "-c", script, str(path)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


@pytest.mark.threat("T-16")
@pytest.mark.parametrize(
    "raw",
    [
        b"\n",
        b"{",
        b"[1]\n",
        b'{"v":2,"op":"ls"}\n',
        b'{"v":1,"op":"rm"}\n',
        b'{"v":1,"op":"get"}\n',
        b'{"v":1,"op":"get","name":["db"]}\n',
        b'{"v":1,"op":"ls"}',
        b"[" * 4_000 + b"\n",
        b"x" * 10_000 + b"\n",
        b"\xff\xfe\n",
    ],
)
async def test_malformed_requests_are_refused(workload: WorkloadServer, raw: bytes) -> None:
    """The server responds with an error, and still serves the next request."""
    path = workload.socket_path("red")
    response = await send(path, raw)
    assert response["ok"] is False
    assert response["code"] == "malformed_message"
    assert await call_socket(path, "get", "db") == b"red\x00\xff\n"


async def test_second_agent_cannot_use_the_socket_directory_of_a_running_agent(
    workload: WorkloadServer,
):
    """An agent replaces an existing socket file only if no process is listening on it."""
    path = workload.socket_path("red")
    other = WorkloadServer(path.parents[2], InMemoryLocalApi({"red": {"db": b"new"}}))
    with pytest.raises(AlreadyExists, match="another agent"):
        await other.open("red", "red", UID, GID)
    await workload.close("red")
    with socket.socket(socket.AF_UNIX) as dead, short_address(path) as address:
        dead.bind(address)
    await other.open("red", "red", UID, GID)
    assert await call_socket(path, "get", "db") == b"new"
    await other.close_all()


async def test_agent_serves_status_queries_on_an_owner_only_control_socket(
    tmp_path: Path,
):
    """The agent's control socket has mode 0600, so only its owner can connect. A query about a
    service that is not on this node gets the error `service_not_found`, and is not logged.
    """
    control = ControlServer(tmp_path / "run", lambda _: None, lambda: {"services": 0})
    await control.start()
    try:
        assert stat.S_IMODE(control.path.stat().st_mode) == 0o600
        assert json.loads(await call_socket(control.path, "status")) == {"services": 0}
        with capture_logs() as lines, pytest.raises(Refused, match="not placed on") as refusal:
            await call_socket(control.path, "service", "red")
        assert not lines, "a waiting `exec` asks ten times a second"
        assert refusal.value.code == "service_not_found"
    finally:
        await control.close()


CONNECT_AND_WAIT = (
    "import signal, socket, sys\n"
    "s = socket.socket(socket.AF_UNIX); s.connect('\\0' + sys.argv[1]); signal.pause()"
)


def test_running_peer_is_attested_and_exited_peer_is_refused() -> None:
    """The agent verifies which process is at the other end of a socket connection. It must refuse a
    client that has exited, because another process could have reused its pid.
    """
    name = f"strongroom-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(f"\0{name}")
        listening.listen()
        child = subprocess.Popen([PYTHON, "-I", "-c", CONNECT_AND_WAIT, name])
        connection, _ = listening.accept()
        with connection:
            with attested(connection, frozenset({UID})) as peer:
                assert peer.uid == UID
                assert peer.pid == child.pid
                assert peer.pidfd is not None
            child.kill()
            os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
            with pytest.raises(PermissionDenied), attested(connection, None):
                pass
            child.wait()
            with pytest.raises(PermissionDenied), attested(connection, None):
                pass


def test_client_gets_too_many_requests_error_if_the_agent_is_out_of_file_descriptors() -> None:
    ours, theirs = socket.socketpair(socket.AF_UNIX)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with ours, theirs:
        free = os.dup(ours.fileno())
        os.close(free)
        resource.setrlimit(resource.RLIMIT_NOFILE, (free, hard))
        try:
            with pytest.raises(TooManyRequests), attested(ours, None):
                pass
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_a_uid_that_is_not_allowed_is_refused() -> None:
    """The agent asks the kernel for the uid of each connected client, and compares it with the
    allowed uids. Being able to connect to a service's socket is not enough to get its secrets.
    """
    ours, theirs = socket.socketpair(socket.AF_UNIX)
    with ours, theirs:
        with attested(ours, frozenset({UID})) as peer:
            assert peer.uid == UID
        with pytest.raises(PermissionDenied), attested(ours, frozenset({UID + 1})):
            pass


def test_workload_client_imports_no_cluster_module() -> None:
    """The client that services use to fetch secrets must need only the standard library."""
    names = "[m for m in sys.modules if 'cluster' in m]"
    script = f"import sys, strongroom.agent.workload.call; print({names})"
    root = Path(strongroom.agent.workload.call.__file__).parents[3]
    command = ["/usr/bin/python3", "-c", script]
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"
