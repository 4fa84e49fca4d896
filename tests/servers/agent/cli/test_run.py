"""`strongroom-agent join` and `run` as real processes."""

import asyncio
import json
import signal
import stat
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest

from strongroom.agent.workload import call
from strongroom.cluster.pki.join_token import JoinToken
from tests.harness.clusters.command_line import CommandResult
from tests.harness.components.node import start_agent_command, wait_for_exit
from tests.harness.fakes.entropy import SeededEntropy
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import reachable_directory, unmount_afterwards
from tests.harness.polling import poll_until

pytestmark = pytest.mark.needs_root

RED = "id-red"


@pytest.fixture
def run_dir() -> Iterator[Path]:
    with reachable_directory() as directory, unmount_afterwards(directory):
        yield directory


@pytest.fixture
async def manager() -> AsyncIterator[TlsPeer]:
    assigned = build_service_assignment("red", ("a", 1), uid=61_001)
    async with serve_peer(TlsPeer(assigned)) as running:
        yield running


@pytest.fixture
def token(manager: TlsPeer, entropy: SeededEntropy) -> str:
    return JoinToken.new(manager.authority.bundle().root_digest(), entropy).format()


@asynccontextmanager
async def run_agent(data: Path, run_dir: Path) -> AsyncIterator[list[CommandResult]]:
    """Run `strongroom-agent run` as a subprocess, and stop it with SIGTERM when the block ends.

    Yield an empty list, to which the process's `CommandResult` is appended after it exits.
    """
    process = await start_agent_command("run", "--data-dir", str(data), "--run-dir", str(run_dir))
    ended: list[CommandResult] = []
    try:
        yield ended
    finally:
        process.send_signal(signal.SIGTERM)
        ended.append(await wait_for_exit(process))


async def join(manager: TlsPeer, data: Path, token: str, name: str = "node-one") -> CommandResult:
    arguments = ["--manager", manager.join_address, "--name", name, "--data-dir", str(data)]
    process = await start_agent_command("join", *arguments)
    return await wait_for_exit(process, token.encode() + b"\n")


async def test_join_command_prints_the_node_id_and_is_safe_to_repeat(
    manager: TlsPeer, tmp_path: Path, token: str
) -> None:
    for _ in range(2):
        done = await join(manager, tmp_path / "data", token)
        assert done.code == 0
        assert done.stdout == "node1\n"
        assert "this machine is node node-one of" in done.stderr
        assert "`strongroom-agent run`" in done.stderr
    other = await join(manager, tmp_path / "data", token, "node-two")
    assert other.code == 1
    assert "is already node node-one" in other.stderr
    assert len(manager.joins) == 1
    assert stat.S_IMODE((tmp_path / "data").stat().st_mode) == 0o700


async def test_joining_through_the_api_port_fails_and_suggests_the_join_port(
    manager: TlsPeer, tmp_path: Path, token: str
):
    arguments = ["--manager", manager.address, "--data-dir", str(tmp_path / "data")]
    done = await wait_for_exit(
        await start_agent_command("join", "--name", "n", *arguments), token.encode() + b"\n"
    )
    assert done.code == 1
    assert done.stdout == ""
    assert "give the manager's join address, whose port is 7444 by default" in done.stderr


async def test_join_refuses_malformed_token_without_printing_it(
    manager: TlsPeer, tmp_path: Path, token: str
) -> None:
    done = await join(manager, tmp_path / "data", token[:-1])
    assert done.code == 1
    assert done.stdout == ""
    assert "SRTKN-1-" in done.stderr
    assert token[-20:-1] not in done.stderr


async def test_join_accepts_token_with_a_byte_order_mark_or_line_breaks(
    manager: TlsPeer, tmp_path: Path, token: str
) -> None:
    file = tmp_path / "token"
    for number, content in enumerate(
        (token.encode("utf-8-sig"), f"\n{token[:40]}\n{token[40:]}".encode())
    ):
        file.write_bytes(content)
        flags = ["--manager", manager.join_address, "--name", f"n{number}"]
        flags += ["--data-dir", str(tmp_path / f"data{number}")]
        done = await wait_for_exit(
            await start_agent_command("join", *flags, "--token-file", str(file))
        )
        assert done.code == 0, done.stderr
        flags[-1] += "-piped"
        process = await start_agent_command("join", *flags, "--token-file", "-")
        done = await wait_for_exit(process, content)
        assert done.code == 0, done.stderr


@pytest.mark.parametrize(
    "words",
    [("--token", "SRTKN-1-x"), ("SRTKN-1-x",), ("--token=SRTKN-1-x",), ("--name", "\x1b[31m")],
)
async def test_join_errors_print_no_token_or_terminal_escape(
    tmp_path: Path, words: tuple[str, ...]
) -> None:
    flags = ["--manager", "127.0.0.1:1", "--token-file", "/dev/null", "--data-dir", str(tmp_path)]
    done = await wait_for_exit(await start_agent_command("join", *flags, *words))
    assert done.code in {1, 2}
    assert "SRTKN-1-x" not in done.stderr
    assert "\x1b" not in done.stderr


async def test_running_the_agent_before_it_has_joined_suggests_the_join_command(
    tmp_path: Path, run_dir: Path
):
    arguments = ["--data-dir", str(tmp_path / "data"), "--run-dir", str(run_dir)]
    done = await wait_for_exit(await start_agent_command("run", *arguments))
    assert done.code == 1
    assert "strongroom-agent join" in done.stderr


async def test_agent_runs_until_sigterm_and_leaves_secrets_mounted_when_it_exits(
    manager: TlsPeer, tmp_path: Path, run_dir: Path, token: str
) -> None:
    await join(manager, tmp_path / "data", token)
    async with run_agent(tmp_path / "data", run_dir) as ended:
        await poll_until(lambda: bool(manager.acks))
        status = json.loads(await asyncio.to_thread(call.call, run_dir / "control.sock", "status"))
    assert status["name"] == "node-one"
    assert status["services"] == ["red"]
    assert status["checks"]["core dumps"] == "secure"
    (done,) = ended
    assert done.code == 0
    assert (run_dir / "secrets" / "red" / "a").read_bytes() == b"value of a version 1"
    assert "value of a" not in done.stderr


async def test_reload_command_works_under_the_resource_limits_of_the_agent_process(
    manager: TlsPeer, tmp_path: Path, run_dir: Path, token: str
) -> None:
    await join(manager, tmp_path / "data", token)
    with reachable_directory() as shared:
        shared.chmod(0o777)
        seen = shared / "seen"
        red = msgspec.structs.replace(
            build_service_assignment("red", ("a", 1), uid=61_001),
            on_change_command=("touch", str(seen)),
        )
        manager.assign(red)
        async with run_agent(tmp_path / "data", run_dir) as ended:
            await poll_until(lambda: bool(manager.acks))
            files = build_service_assignment("red", ("a", 2), uid=61_001).files
            await manager.push(msgspec.structs.replace(red, files=files))
            await poll_until(seen.exists)
    (done,) = ended
    assert done.code == 0, done.stderr
