"""Shows that each attack on a node succeeds only if the matching protection is disabled."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from msgspec.structs import replace

from strongroom.agent.config import AgentConfig
from strongroom.agent.features.spiffe import server as spiffe
from strongroom.agent.host import linux
from strongroom.agent.mounts import mounts
from strongroom.agent.mounts.generations import Generations
from strongroom.agent.mounts.mounts import File, ServiceMount
from strongroom.agent.mounts.proof import MountProof
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.output import NOT_FOUND_OR_NOT_PERMITTED
from strongroom.agent.programs.commands.service_command import (
    MAX_CONCURRENT,
    CommandScheduler,
    ServiceCommands,
)
from strongroom.agent.programs.confinement import privileges
from strongroom.agent.programs.confinement.privileges import restriction
from strongroom.agent.programs.monitoring import health_checks
from strongroom.agent.session.holdings import AssignmentState, Verdict
from strongroom.agent.session.lease import Grant, Lease
from strongroom.agent.session.session import Session
from strongroom.agent.workload.local_api import LocalApi
from strongroom.agent.workload.socket import ServiceSockets, WorkloadServer
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.host.checks import Check, Strength
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki import node_envelope
from strongroom.cluster.pki.node_envelope import NodeKeys, Recipient, staged
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.addresses import LoopbackUrl
from strongroom.cluster.protocol.errors import HookFailed, InvalidName, MountRefused, OpenFailed
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import HealthCheck, RevisionPair, VersionKey
from tests.harness.components.node import running_node
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.session_driver import FACTS
from tests.harness.host.mounts import (
    MEMORY_ONLY,
    mount_filesystem,
    reachable_directory,
    unmount_afterwards,
)
from tests.servers.agent.programs.services import TAKES_TOO_MUCH, hold_slot, run_health_check
from tests.servers.hook.calls import CALL
from tests.unit.agent.session.messages import build_revision, open_session

OWNED = f"{MEMORY_ONLY},mode=2750,gid=61002"
VALUE = b"canary-value"


@pytest.fixture
def root() -> Iterator[Path]:
    with reachable_directory() as parent, unmount_afterwards(parent / "volumes") as directory:
        yield directory


def skip_mount_checks(_directory: int, path: str, **_options: bool) -> MountProof:
    """Stand in for the agent's check that a mount is safe for secrets, and accept any directory."""
    return MountProof(path, (Check("nothing", Strength.SECURE, ""),))


def build_file(target: str) -> File:
    return File(target, SecretBytes(VALUE), None, None)


@pytest.mark.needs_root
@pytest.mark.control("T-15", without="cluster/protocol/ids.py::check_target")
def test_secret_file_name_with_dot_dot_cannot_escape_service_mount(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mount = ServiceMount.given(mount_filesystem(root / "red", "tmpfs", OWNED), "red")
    with pytest.raises(InvalidName):
        mount.publish([build_file("../leak")])
    assert os.listdir(root) == ["red"]  # noqa: PTH208  # a broken link is no path that exists
    monkeypatch.setattr(mounts, "check_target", lambda target: target)
    mount.publish([build_file("../leak")])
    assert sorted(os.listdir(root)) == ["leak", "red"]  # noqa: PTH208
    (root / "leak").unlink()


@pytest.mark.needs_root
@pytest.mark.control("T-20", without="agent/mounts/proof.py::prove")
def test_agent_refuses_to_write_secrets_to_a_directory_that_is_not_a_tmpfs_mount(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (root / "red").mkdir()
    with pytest.raises(MountRefused):
        ServiceMount.given(root / "red", "red")
    monkeypatch.setattr(mounts, "prove", skip_mount_checks)
    ServiceMount.given(root / "red", "red").publish([build_file("db")])
    assert (root / "red" / "db").read_bytes() == VALUE
    (root / "red").joinpath("db").unlink()


@pytest.mark.needs_root
@pytest.mark.control("T-21", without="agent/mounts/proof.py::prove")
def test_swappable_tmpfs_is_refused_unless_swap_is_allowed(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = mount_filesystem(
        root / "red", "tmpfs", "size=256k,nosuid,nodev,noexec,mode=2750,gid=61002"
    )
    monkeypatch.setattr("strongroom.cluster.host.memory.active_swaps", lambda: ("/dev/sda2",))
    with pytest.raises(MountRefused, match="swapped out"):
        ServiceMount.given(path, "red")
    allowed = ServiceMount.given(path, "red", allow_swap=True)
    assert allowed.proof.strength is Strength.WEAK
    allowed.close()
    monkeypatch.setattr(mounts, "prove", skip_mount_checks)
    ServiceMount.given(path, "red").publish([build_file("db")])
    assert (path / "db").read_bytes() == VALUE


@pytest.mark.needs_root
@pytest.mark.control("T-25", without="agent/mounts/generations.py::Generations")
def test_agent_refuses_a_secrets_tmpfs_that_contains_a_file_it_did_not_write(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a service could mistake a file planted by a container image for a real secret."""
    path = mount_filesystem(root / "red", "tmpfs", OWNED)
    (path / "db").write_bytes(b"planted")
    with pytest.raises(MountRefused, match="unknown entries"):
        ServiceMount.given(path, "red")
    monkeypatch.setattr(Generations, "_is_ours", lambda *_: True)
    monkeypatch.setattr(Generations, "_remove_targets", lambda *_, **__: None)
    ServiceMount.given(path, "red")
    assert (path / "db").read_bytes() == b"planted"


@pytest.mark.control("T-26", without="agent/session/holdings.py::AssignmentState")
def test_agent_ignores_an_outdated_list_of_its_assigned_services(
    monkeypatch: pytest.MonkeyPatch,
):

    def applied() -> bool:
        session = open_session(Session(FACTS, build_revision(5), (), None, lambda: 0.5))
        todo = session.on_message(1, wire.Snapshot(build_revision(4), ()), 0.0)
        return "Apply" in {type(effect).__name__ for effect in todo}

    assert not applied()
    monkeypatch.setattr(AssignmentState, "judge", lambda *_: Verdict.CURRENT)
    assert applied()


@pytest.mark.control("T-33", without="agent/session/lease.py::Lease")
def test_offline_agent_wipes_a_secret_file_when_its_lease_expires(
    monkeypatch: pytest.MonkeyPatch,
) -> None:

    def lapses() -> bool:
        held = build_service_assignment("red", ("a", 1), wipe=True)
        session = Session(
            FACTS, RevisionPair(1, "first", 1), (held,), Grant(0.0, 60.0), lambda: 0.5
        )
        assert session.on_tick(59.0) == []
        return bool(session.on_tick(60.0))

    assert lapses()
    monkeypatch.setattr(Lease, "covers", lambda *_: True)
    assert not lapses()


@pytest.mark.control("T-35", without="cluster/protocol/addresses.py::parse_loopback_url")
async def test_health_check_url_must_be_on_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without the URL check, the node sends a request to any host that the service names."""
    received_requests: list[bytes] = []

    async def on_call(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received_requests.append(await reader.readline())
        writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
        writer.close()

    elsewhere = await asyncio.start_server(on_call, "127.0.0.9", 0)
    port = elsewhere.sockets[0].getsockname()[1]
    check = HealthCheck("http", (), f"http://127.0.0.9:{port}/up", 0.5, 30.0, 1)
    assert await run_health_check(check) == (False, "the url is not on loopback")
    assert received_requests == []
    monkeypatch.setattr(health_checks, "parse_loopback_url", parse_any_url)
    assert await run_health_check(check) == (True, "")
    assert received_requests == [b"GET /up HTTP/1.1\r\n"]
    elsewhere.close()


def parse_any_url(url: str) -> LoopbackUrl:
    """Replace `parse_loopback_url`: accept a URL with any host."""
    parts = urlsplit(url)
    return LoopbackUrl((str(parts.hostname),), int(parts.port or 80), parts.netloc, parts.path)


@pytest.mark.control("T-32", without="cluster/pki/node_envelope.py::NodeKeys")
def test_value_encrypted_for_one_agent_session_cannot_be_decrypted_in_another(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    key = VersionKey("a", 1)

    def replayed() -> bytes:
        keys = NodeKeys.generate("n1")
        recipient = Recipient.choose(keys.public_keys(), "n1", "recorded")
        sealed = recipient.seal([(key, SecretBytes(VALUE))], Entropy())
        (value,) = staged(sealed, recipient.suite, "another").values()
        with keys.opening() as open_value:
            return open_value(value).reveal()

    with pytest.raises(OpenFailed):
        replayed()
    monkeypatch.setattr(node_envelope, "_encode_context", lambda *_: b"the same for all")
    assert replayed() == VALUE


@pytest.mark.needs_root
@pytest.mark.control("T-37", without="cluster/hook/program.py::check_owned")
async def test_world_writable_rotation_hook_is_not_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without the permission check, any local user could edit the hook and steal the credential."""
    directory, stolen = tmp_path / "hooks", tmp_path / "stolen"
    directory.mkdir(mode=0o755)
    planted = directory / "party"
    planted.write_text(f"#!/bin/sh\ncat > {stolen}\n")
    planted.chmod(0o777)
    hooks = Hooks(directory, timeout_s=10.0)
    with pytest.raises(HookFailed, match="writable by others"):
        await hooks.call("party", CALL)
    assert not stolen.exists()
    monkeypatch.setattr(
        "strongroom.cluster.hook.directory.check_owned", lambda path, _: path.lstat()
    )
    await hooks.call("party", CALL)
    assert stolen.read_bytes()


@pytest.mark.needs_root
@pytest.mark.control("T-57", without="agent/programs/commands/service_command.py::ServiceCommands")
async def test_command_queued_for_a_removed_service_cannot_run_in_a_new_service_of_the_same_name(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A service's command may still be waiting to run when the service is removed. If the agent
    matched it to a service by name alone, it could read the secrets of another team's new service.
    """
    with reachable_directory() as directory:
        async with running_node(directory) as node:

            async def runs() -> int:
                # What was red's is removed; the node's `red` is another team's.
                reads = ("grep", "-q", "red-value", "/run/secrets/db")
                with closing(ServiceCommands(node.run_directory)) as commands:
                    return await commands.run("x" * 26, "red", reads, 60.0)

            assert await runs() == NOT_FOUND_OR_NOT_PERMITTED
            run = ServiceCommands.run  # the id is what is taken away
            monkeypatch.setattr(ServiceCommands, "run", lambda s, _, *rest: run(s, "", *rest))
            assert await runs() == 0


@pytest.mark.control("T-58", without="agent/workload/socket.py::WorkloadServer")
async def test_new_service_does_not_inherit_socket_directory_of_removed_service_with_same_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A program of the removed service may still have the old directory open. If the agent reused
    that directory, the program could reach the socket that serves the new service's secrets.
    """
    config = AgentConfig(data_dir=tmp_path / "data", run_dir=tmp_path / "run")
    first = replace(build_service_assignment("web", uid=os.geteuid()), gid=os.getegid())

    async def seen() -> list[str]:
        sockets = ServiceSockets(config, LocalApi(config, MountTable(config), lambda _: True))
        await sockets.adopt({"first": first})
        held = os.open(config.run_dir / "workload" / "web", os.O_RDONLY)
        try:
            await sockets.leave({"second"})
            await sockets.follow({"second": first})
            assert (config.run_dir / "workload" / "web" / "workload.sock").exists()
            return os.listdir(held)  # noqa: PTH208  # the program has no path to it
        finally:
            os.close(held)
            await sockets.close_all()

    assert await seen() == []
    monkeypatch.setattr(WorkloadServer, "keep_only", lambda *_: None)
    monkeypatch.setattr(WorkloadServer, "make_directory", lambda *_: None)
    assert await seen() == ["workload.sock"]


@pytest.mark.control("T-59", without="agent/programs/commands/service_command.py::CommandScheduler")
async def test_slow_health_checks_do_not_block_other_checks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The agent runs only a few health checks at once. A slow check must stop counting towards that
    limit after a while, or a few hanging checks would keep all others from starting.
    """

    async def last_begins() -> bool:
        scheduler, began = CommandScheduler(slot_s=0.01), []
        count = MAX_CONCURRENT + 1
        tasks = [asyncio.create_task(hold_slot(scheduler, began, n)) for n in range(count)]
        for _ in range(1_000):
            await asyncio.sleep(0.001)
            if len(began) == count:
                break
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        return len(began) == count

    assert await last_begins()
    monkeypatch.setattr(CommandScheduler, "_end_slot", lambda *_: None)
    assert not await last_begins()


@pytest.mark.control("T-60", without="agent/programs/confinement/privileges.py::restriction")
def test_command_that_agent_runs_for_a_service_cannot_exceed_its_memory_limit(
    monkeypatch: pytest.MonkeyPatch,
):

    def takes() -> int:
        command = [sys.executable, "-I", "-c", TAKES_TOO_MUCH]
        restrict = restriction(os.geteuid())
        return subprocess.run(
            command, preexec_fn=restrict, check=False, timeout=60
        ).returncode  # one thread

    assert takes() == 1
    monkeypatch.setattr(privileges, "_lower_limit", lambda *_: None)
    assert takes() == 0


@pytest.mark.needs_root
@pytest.mark.control("T-77", without="agent/host/linux.py::forbid_tracing")
def test_sandboxed_command_cannot_read_environment_of_another_process_with_its_uid(
    monkeypatch: pytest.MonkeyPatch,
) -> None:

    def confined() -> None:
        os.setresuid(OWNER, OWNER, OWNER)
        linux.prctl(linux.PR_SET_NO_NEW_PRIVS, 1)
        linux.forbid_tracing()

    with subprocess.Popen(["sleep", "3600"], user=OWNER, env={"KEY": "x"}) as program:
        try:
            reads = ["grep", "-q", "KEY", f"/proc/{program.pid}/environ"]

            def runs() -> int:
                return subprocess.run(reads, preexec_fn=confined, check=False).returncode

            assert runs() == 2
            monkeypatch.setattr(linux, "forbid_tracing", lambda: None)
            assert runs() == 0
        finally:
            program.kill()


OWNER, OTHER_UID = 61_002, 61_003
CONNECTING = """
import os, socket, sys, time
os.setresuid(*[int(sys.argv[1])] * 3)
for _ in range(600):
    try:
        socket.socket(socket.AF_UNIX).connect(sys.argv[2])
    except ConnectionRefusedError:  # not listening yet
        time.sleep(0.05)
    except PermissionError:
        sys.exit("closed")
    else:
        sys.exit("open")
"""


@pytest.mark.needs_root
@pytest.mark.control("T-40", without="agent/features/spiffe/server.py::serve")
async def test_only_owning_uid_can_connect_to_spiffe_socket(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The socket's file mode must keep other users out, even if they can enter its directory."""

    async def probe_socket(path: Path) -> list[str]:
        stop, bound = asyncio.Event(), asyncio.Event()

        def give() -> None:
            os.chown(path, OWNER, OWNER)
            bound.set()

        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            group.create_task(spiffe.serve(tmp_path, path, stop, give))
            await bound.wait()
            found = [await asyncio.to_thread(connect_as, uid, path) for uid in (OWNER, OTHER_UID)]
            stop.set()
        return found

    before = os.umask(0)
    try:
        with reachable_directory() as directory:
            assert await probe_socket(directory / "a.sock") == ["open", "closed"]
            monkeypatch.setattr(spiffe, "os", SimpleNamespace(umask=lambda _mask: 0))
            assert await probe_socket(directory / "b.sock") == ["open", "open"]
    finally:
        os.umask(before)


def connect_as(uid: int, path: Path) -> str:
    """Connect to a Unix socket as `uid`; return "open" on success, or "closed" if refused."""
    command = [sys.executable, "-I", "-c", CONNECTING, str(uid), str(path)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    return done.stderr.strip()
