"""`exec` of a service that keeps a log: output goes where it went, and can be asked for."""

import asyncio
import fcntl
import json
import os
import signal
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from strongroom.agent.mounts.mounts import File
from strongroom.agent.programs import log_keeper, output_copy
from strongroom.agent.programs.log_keeper import (
    MAX_LINE,
    MAX_VALUE_LINES,
    REDACTED,
    WITHHELD,
    Keeper,
    Redactor,
    patterns_of,
    redacted,
)
from strongroom.agent.workload.call import ask
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.clusters.command_line import Done
from tests.harness.components.node import Node, finished, running_node, start_agent_command

PATIENCE_S = 60.0
SAYS = "echo out; echo err >&2; "
WAITS = "echo ready; read x; "


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with running_node(tmp_path) as running:
        running.logged.add("red")
        yield running


def sockets(node: Node, service: str = "red") -> list[Path]:
    return sorted((node.run_directory / "logs" / node.ids[service]).glob("*.sock"))


async def lines(node: Node, after_s: float = 0.0) -> list[dict[str, Any]]:
    """Return what the one keeper of red has."""
    (path,) = sockets(node)
    fields: dict[str, object] = {"op": "logs", "after": after_s, "last": False}
    return list(json.loads(await asyncio.to_thread(ask, path, fields)))


async def texts(node: Node, *, until: str) -> list[str]:
    """Return the text of the lines once one reads `until`."""
    async with asyncio.timeout(PATIENCE_S):
        while True:
            found = [line["text"] for line in await lines(node)] if sockets(node) else []
            if until in found:
                return found
            await asyncio.sleep(0.01)


async def started(node: Node, script: str) -> asyncio.subprocess.Process:
    """Start a script that waits for a line of input, and let it come that far."""
    process = await node.start_exec("red", "sh", "-c", script)
    assert process.stdout is not None
    async with asyncio.timeout(PATIENCE_S):
        while await process.stdout.readline() != b"ready\n":
            pass
    return process


async def gone(node: Node) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while sockets(node):  # noqa: ASYNC110  # what another process does sets no event here
            await asyncio.sleep(0.01)


async def test_output_and_exit_code_pass_through(node: Node) -> None:
    done = await node.run_exec("red", "sh", "-c", SAYS + "printf unended; exit 7")
    assert done == Done(7, "out\nunended", "err\n")
    assert sockets(node) == []


async def test_much_output_arrives_whole_and_in_order(node: Node) -> None:
    done = await node.run_exec("red", "seq", "1", "60000")
    assert done.stdout.split() == [str(number) for number in range(1, 60_001)]


async def test_lines_can_be_asked_for_while_it_runs(node: Node) -> None:
    process = await started(node, SAYS + WAITS + "echo later; read y")
    await texts(node, until="err")  # a pipe of its own, which may be read after the other
    first = await texts(node, until="ready")
    assert sorted(first) == ["err", "out", "ready"]
    by_text = {line["text"]: line for line in await lines(node)}
    assert by_text["out"]["stream"] == "stdout"
    assert by_text["err"]["stream"] == "stderr"
    assert process.stdin is not None
    process.stdin.write(b"\n")
    await texts(node, until="later")
    after_s = max(line["at_s"] for line in by_text.values())
    assert [line["text"] for line in await lines(node, after_s)] == ["later"]
    await finished(process)
    await gone(node)


@pytest.mark.threat("T-54")
async def test_values_are_taken_out_of_what_is_kept_and_of_nothing_else(node: Node) -> None:
    """The program's own output goes where it went, as it is: that is not ours to change."""
    process = await started(node, "cat /run/secrets/db; echo; echo x-red-value-y; " + WAITS)
    kept = await texts(node, until="ready")
    assert kept == ["[redacted]", "x-[redacted]-y", "ready"]
    assert (await finished(process)).code in {0, 1}


@pytest.mark.threat("T-54")
async def test_nothing_is_kept_once_the_files_are_gone(node: Node) -> None:
    """A lease lapsed or the service was removed; the program still knows the value."""
    process = await started(node, "v=$(cat /run/secrets/db); " + WAITS + "echo it is $v; read y")
    node.mounts["red"].clear()
    assert process.stdin is not None
    process.stdin.write(b"\n")
    kept = await texts(node, until=WITHHELD.decode())
    assert kept == ["ready", WITHHELD.decode()]
    assert (await finished(process)).stdout == "it is red-value\n"


@pytest.mark.threat("T-54")
async def test_value_that_came_and_went_while_the_program_was_silent_is_redacted(
    node: Node,
) -> None:
    process = await started(node, WAITS + "echo $x; echo done; read y")
    mount = node.mounts["red"]
    mount.publish([File("db", SecretBytes(b"second-value"))])
    for _ in range(2):  # the keeper looks at the files between two requests
        await lines(node)
    mount.clear()
    mount.publish([File("db", SecretBytes(b"third-value"))])
    process.stdin.write(b"red-value second-value\n")
    assert await texts(node, until="done") == ["ready", "[redacted] [redacted]", "done"]
    await finished(process)


def test_copier_ticks_without_output_or_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(output_copy, "_TICK_MS", 1)
    output, program = os.pipe()
    writers = [program, os.dup(program), os.dup(program)]
    output_copy.Copier({output: 1}, -1, is_job=False).run(tick=lambda: os.close(writers.pop()))
    assert writers == []


@pytest.mark.threat("T-54")
async def test_no_service_reaches_a_log(node: Node) -> None:
    """Neither its own nor another's: only root does, and covers hide the directory besides."""
    process = await started(node, WAITS)
    await texts(node, until="ready")
    (path,) = sockets(node)
    modes = [one.stat().st_mode & 0o777 for one in (path, path.parent, path.parent.parent)]
    assert modes == [0o600, 0o700, 0o700]
    for service in ("red", "blue"):
        seen = await node.run_exec(service, "ls", str(path))
        assert seen.code == 2
        assert seen.stdout == ""
    await finished(process)


@pytest.mark.threat("T-54")
async def test_a_later_service_of_the_name_shares_no_keeper(node: Node) -> None:
    """What a removed service of others left running answers in a place of its own."""
    process = await started(node, WAITS)
    (before,) = sockets(node)
    node.ids["red"] = "q" * 26
    assert sockets(node) == []
    later = await started(node, WAITS)
    assert before not in sockets(node)
    for one in (process, later):
        await finished(one)


async def test_a_program_runs_without_a_log_and_says_so(node: Node) -> None:
    (node.run_directory / "logs").touch()
    done = await node.run_exec("red", "sh", "-c", SAYS + "exit 7")
    assert done.code == 7
    assert done.stdout == "out\n"
    assert "no log is kept: File exists\n" in done.stderr


async def test_a_sockets_name_is_no_process_id(node: Node) -> None:
    """That comes again, and a dead keeper's name is removed."""
    process = await started(node, WAITS)
    (path,) = sockets(node)
    assert len(path.stem) == 32
    assert list(path.parent.iterdir()) == [path]
    await finished(process)


def test_a_socket_has_its_name_only_once_it_answers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The agent takes a socket that refuses it for a dead keeper's, and removes it."""
    path = tmp_path / "logs/x/1.sock"
    named: list[bool] = []
    listen = socket.socket.listen

    def watched(listening: socket.socket, backlog: int) -> None:
        named.append(path.exists())
        listen(listening, backlog)

    monkeypatch.setattr(socket.socket, "listen", watched)
    with Keeper(path, tmp_path, Clock())._listen():
        assert named == [False]
        assert list(path.parent.iterdir()) == [path]


@pytest.mark.parametrize("text", ["\x01", "\U0001f512", "x"])
def test_an_answer_holds_more_than_a_message_to_a_manager(tmp_path: Path, text: str) -> None:
    """Else the cursor would be led past what was left out."""
    made = Keeper(tmp_path / "1.sock", tmp_path, Clock())
    size = wire.LOG_BYTES // wire.LOG_LINES
    for _ in range(wire.LOG_LINES - 1):
        made._ring.add("stdout", (text * size).encode(), 1e6, 2e9)
    made._ring.add("stdout", (text * MAX_LINE).encode()[:MAX_LINE], 1e6, 2e9)
    rows = json.loads(made._encode_lines(0.0, last=False))
    kept = sum(len(row["text"]) for row in rows)
    assert len(rows) == wire.LOG_LINES or kept > wire.LOG_BYTES


async def test_a_service_without_a_log_has_no_keeper(node: Node) -> None:
    node.logged.clear()
    process = await started(node, WAITS)
    assert sockets(node) == []
    assert not (node.run_directory / "logs").exists()
    await finished(process)


async def test_the_agents_own_commands_are_no_part_of_the_log(node: Node) -> None:
    command = ["exec", "--ends-with", str(os.getpid()), "--run-dir", str(node.run_directory)]
    command += ["--service", "red", "--", "sh", "-c", WAITS]
    process = await start_agent_command(*command)
    assert process.stdout is not None
    assert await process.stdout.readline() == b"ready\n"
    assert sockets(node) == []
    await finished(process)


async def test_an_agents_end_ends_neither_program_nor_log(node: Node) -> None:
    process = await started(node, WAITS + "echo after; read y")
    await node.stop()
    assert process.stdin is not None
    process.stdin.write(b"\n")
    await texts(node, until="after")
    assert (await finished(process)).stdout == "after\n"


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGUSR1])
async def test_a_signal_reaches_the_program_and_its_last_words_arrive(
    node: Node, number: signal.Signals
) -> None:
    """The keeper outlives the program: what that says while it ends is passed on."""
    trap = f"trap 'echo bye; exit 3' {number.name.removeprefix('SIG')}; "
    script = trap + "echo ready; while :; do sleep 0.05; done"
    process = await started(node, script)
    process.send_signal(number)
    assert await finished(process) == Done(3, "bye\n", "")
    await gone(node)


async def test_a_killed_supervisor_leaves_no_keeper(node: Node) -> None:
    process = await started(node, "echo ready; exec sleep 600")
    await texts(node, until="ready")
    process.kill()
    await finished(process)
    await gone(node)


async def test_a_reader_that_went_away_does_not_end_the_program(node: Node) -> None:
    process = await started(node, "echo ready; read x; echo more; echo more; echo last; read y")
    assert process.stdout is not None
    transport = process._transport.get_pipe_transport(1)  # type: ignore[attr-defined]  # asyncio closes a read end in no other way
    transport.close()
    await asyncio.sleep(0)  # the event loop closes the descriptor
    assert process.stdin is not None
    process.stdin.write(b"\n")
    await texts(node, until="last")
    assert (await finished(process, b"\n")).code == 125


async def test_who_asks_badly_gets_nothing_and_harms_nothing(node: Node) -> None:
    process = await started(node, WAITS)
    await texts(node, until="ready")
    (path,) = sockets(node)
    bad: list[dict[str, object]] = [{}, {"op": "logs", "after": "x", "last": 1}, {"after": None}]
    for fields in bad:
        with pytest.raises((ValueError, OSError)):
            await asyncio.to_thread(ask, path, fields)
    assert await texts(node, until="ready") == ["ready"]
    await finished(process)


PEM = b"-----BEGIN KEY-----\nTUlJRXZnSUJBREFO\nQmdrcWhraUc5dzBC\n-----END KEY-----\n"


def shown(text: bytes, *values: bytes) -> bytes:
    return redacted(text, patterns_of(values))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (b"login with hunter22", b"login with " + REDACTED),
        (b"hunter22hunter22", REDACTED * 2),
        (b'{"password":"hunter22"}', b'{"password":"' + REDACTED + b'"}'),
        (b"Hunter22", b"Hunter22"),
        (b"nothing of it", b"nothing of it"),
        (b"", b""),
    ],
)
def test_a_value_is_taken_out_wherever_it_stands(text: bytes, expected: bytes) -> None:
    assert shown(text, b"hunter22") == expected


def test_the_end_of_line_in_a_file_is_not_part_of_what_is_printed() -> None:
    assert shown(b"db hunter22 ok", b"hunter22\n") == b"db " + REDACTED + b" ok"


def test_the_password_in_the_value_of_a_postgresql_hook_is_found() -> None:
    value = b"roleName" + b"password" * 3
    assert shown(b"db://web:" + value[8:] + b"@db/", value) == b"db://web:" + REDACTED + b"@db/"


def test_a_value_is_found_as_templates_write_it() -> None:
    value = b'p@ss"w\xc3\xb6rd\n'
    assert shown(b"db://app:p%40ss%22w%C3%B6rd@db/", value) == b"db://app:" + REDACTED + b"@db/"
    assert shown(rb'{"password":"p@ss\"w\u00f6rd"}', value) == b'{"password":"' + REDACTED + b'"}'


def test_each_line_of_a_value_is_taken_out_and_its_frame_stays() -> None:
    assert shown(b"TUlJRXZnSUJBREFO", PEM) == REDACTED
    assert shown(b"  QmdrcWhraUc5dzBC", PEM) == b"  " + REDACTED
    assert shown(b"-----BEGIN KEY-----", PEM) == b"-----BEGIN KEY-----"


def test_so_many_lines_of_a_value_are_looked_for_and_none_twice() -> None:
    again = b"the same again\n" * 500
    lines = [f"line number {number:03}".encode() for number in range(MAX_VALUE_LINES)]
    value = again + b"\n".join(lines)
    assert shown(lines[-2], value) == REDACTED
    assert shown(lines[-1], value) == lines[-1]
    assert len(patterns_of([value])) == 1 + MAX_VALUE_LINES


def test_text_shorter_than_every_value_stays() -> None:
    assert shown(b"hunter2", b"hunter22", b"hunter222") == b"hunter2"


def test_a_value_within_another_leaves_no_rest() -> None:
    assert shown(b"is pass-word-2 set", b"pass-word", b"pass-word-2") == (
        b"is " + REDACTED + b" set"
    )


def test_values_too_short_to_be_secret_are_left() -> None:
    assert shown(b"a yes; is a yes", b"yes", b"\n", b"", b"  ;  ") == b"a yes; is a yes"


def test_bytes_that_are_no_text_are_found_too() -> None:
    assert shown(b"\xff\x00\xfe\x01 x", b"\xff\x00\xfe\x01") == REDACTED + b" x"


def test_files_of_every_set_that_still_lies_there_count(tmp_path: Path) -> None:
    for number, value in ((1, b"old value"), (2, b"new value")):
        (tmp_path / f"..{number}").mkdir()
        (tmp_path / f"..{number}/db").write_bytes(value)
        (tmp_path / f"..{number}/..manifest").write_bytes(b"names versions")
    (tmp_path / "..data").symlink_to("..2")
    (tmp_path / "db").symlink_to("..data/db")
    (tmp_path / "..2/away").symlink_to("/etc/hostname")
    patterns = Redactor(tmp_path).patterns()
    assert redacted(b"old value, new value", patterns) == REDACTED + b", " + REDACTED
    others = b"names versions, " + Path("/etc/hostname").read_bytes()
    assert redacted(others, patterns) == others
    assert Redactor(tmp_path / "gone").patterns() is None


def publish(mount: Path, number: int, **values: bytes) -> None:
    """Put a set of files in place, as the agent does."""
    (mount / f"..{number}").mkdir()
    for name, value in values.items():
        (mount / f"..{number}/{name}").write_bytes(value)
    (mount / "..data.new").symlink_to(f"..{number}")
    (mount / "..data.new").rename(mount / "..data")


def drop(mount: Path, number: int) -> None:
    """Take a superseded set away."""
    for path in (mount / f"..{number}").iterdir():
        path.unlink()
    (mount / f"..{number}").rmdir()


@pytest.mark.threat("T-54")
@pytest.mark.parametrize("gone", [0, 1, 2])
def test_a_set_that_vanishes_meanwhile_does_not_hide_the_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, gone: int
) -> None:
    for number in (1, 2):
        publish(tmp_path, number, db=f"value {number}".encode())
    listed = log_keeper._generations(tmp_path)
    listed.insert(gone, str(tmp_path / "..9"))
    monkeypatch.setattr(log_keeper, "_generations", lambda _mount: listed)
    patterns = Redactor(tmp_path).patterns()
    assert redacted(b"value 1, value 2", patterns) == REDACTED + b", " + REDACTED


def test_each_published_set_is_looked_for(tmp_path: Path) -> None:
    net = Redactor(tmp_path)
    publish(tmp_path, 1, db=b"value 1")
    assert redacted(b"value 1, value 2", net.patterns()) == REDACTED + b", value 2"
    publish(tmp_path, 2, db=b"value 2")
    assert redacted(b"value 1, value 2", net.patterns()) == REDACTED + b", " + REDACTED
    drop(tmp_path, 1)
    publish(tmp_path, 3, db=b"value 3")
    assert redacted(b"value 1, value 3", net.patterns()) == REDACTED + b", " + REDACTED


@pytest.mark.threat("T-54")
def test_first_and_latest_values_of_a_file_are_remembered(tmp_path: Path) -> None:
    redactor = Redactor(tmp_path)
    for number in range(1, 13):
        publish(tmp_path, number, db=b"value %02d" % number)
        if number > 1:
            drop(tmp_path, number - 1)
        patterns = redactor.patterns()
    hidden = [n for n in range(1, 13) if redacted(b"value %02d" % n, patterns) == REDACTED]
    assert hidden == [1, 8, 9, 10, 11, 12]


@pytest.mark.threat("T-54")
def test_detached_value_is_redacted_and_the_log_continues(tmp_path: Path) -> None:
    redactor = Redactor(tmp_path)
    publish(tmp_path, 1, db=b"value 1", api=b"key 1")
    redactor.patterns()
    drop(tmp_path, 1)
    for number in (2, 5):
        publish(tmp_path, number, api=b"key %d" % number)
        assert redacted(b"it was value 1", redactor.patterns()) == b"it was " + REDACTED


@pytest.mark.threat("T-54")
def test_log_is_withheld_if_a_detached_file_may_have_had_an_unseen_value(tmp_path: Path) -> None:
    redactor = Redactor(tmp_path)
    publish(tmp_path, 1, db=b"value 1")
    redactor.patterns()
    drop(tmp_path, 1)
    for number in (3, 4):
        publish(tmp_path, number)
        assert redacted(b"value 2", redactor.patterns()) == WITHHELD


@pytest.mark.threat("T-211")
def test_file_lease_withholds_the_log_and_is_not_waited_for(tmp_path: Path) -> None:
    """The agent uses a redactor too, in threads that all services share."""
    redactor = Redactor(tmp_path)
    publish(tmp_path, 1, db=b"value 1")
    with (tmp_path / "..1/db").open("rb") as file:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # SIGIO would end this process
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        assert redacted(b"value 1", redactor.patterns()) == WITHHELD
    assert redacted(b"value 1", redactor.patterns()) == REDACTED


def test_a_set_of_the_same_number_is_another_one(tmp_path: Path) -> None:
    net = Redactor(tmp_path)
    publish(tmp_path, 1, db=b"value 1")
    net.patterns()
    (tmp_path / "keeps-the-inode").hardlink_to(tmp_path / "..data")
    drop(tmp_path, 1)
    publish(tmp_path, 1, db=b"value 2")
    assert redacted(b"value 2", net.patterns()) == REDACTED


def test_files_are_read_once_a_set(tmp_path: Path) -> None:
    net = Redactor(tmp_path)
    publish(tmp_path, 1, db=b"value 1")
    assert net.patterns() is net.patterns()


@pytest.mark.threat("T-54")
def test_without_its_files_nothing_is_kept_of_what_a_program_prints(tmp_path: Path) -> None:
    """Whoever lost them may still know what was in them."""
    net = Redactor(tmp_path)
    publish(tmp_path, 1, db=b"value 1", tls=b"key of it")
    assert redacted(b"value 1", net.patterns()) == REDACTED
    (tmp_path / "..data").unlink()
    assert redacted(b"value 1", net.patterns()) == WITHHELD
    drop(tmp_path, 1)
    publish(tmp_path, 2, tls=b"key of it")
    assert redacted(b"value 1", net.patterns()) == WITHHELD
    publish(tmp_path, 3, tls=b"key of it", db=b"value 1")
    assert redacted(b"value 1", net.patterns()) == REDACTED


def test_a_service_without_files_keeps_what_it_prints(tmp_path: Path) -> None:
    net = Redactor(tmp_path)
    publish(tmp_path, 1)
    assert redacted(b"up", net.patterns()) == b"up"
    assert redacted(b"up", Redactor(tmp_path / "gone").patterns()) == WITHHELD
