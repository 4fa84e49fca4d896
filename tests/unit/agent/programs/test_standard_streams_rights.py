"""A service gets temporary permissions on the stdin, stdout and stderr that it inherits."""

import os
import stat
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from strongroom.agent.host import acl, linux
from strongroom.agent.programs import standard_streams
from strongroom.agent.programs.launch import Launch
from strongroom.agent.programs.standard_streams import capture_output, opened_by_name

pytestmark = pytest.mark.needs_root

RED = Launch(Path(), Path(), 61_001, 61_001, ())
BLUE = Launch(Path(), Path(), 61_002, 61_002, ())


@contextmanager
def replace_streams(descriptors):
    """Redirect this process's stdin, stdout and stderr during a `with` block. `descriptors` maps 0,
    1 or 2 to a replacement file descriptor; streams without an entry go to /dev/null.
    """
    with ExitStack() as stack, linux.opened(os.devnull, os.O_RDWR) as null:
        for number in range(3):
            stack.callback(os.dup2, stack.enter_context(linux.closing(os.dup(number))), number)
            os.dup2(descriptors.get(number, null), number)
        yield


@pytest.fixture
def create(tmp_path):
    with ExitStack() as stack:
        subprocess.run(["mount", "-t", "tmpfs", "none", tmp_path], check=True)  # it has ACLs
        stack.callback(linux.unmount, str(tmp_path), linux.MNT_DETACH)

        def create_stream(kind, mode=0o600, uid=0, gid=0):
            if kind in {"fifo", "file"}:
                os.mknod(tmp_path / kind, stat.S_IFIFO if kind == "fifo" else stat.S_IFREG)
                ends = [os.open(tmp_path / kind, os.O_RDWR)]
            else:
                ends = os.openpty() if kind == "terminal" else os.pipe()
            for end in ends:
                stack.callback(os.close, end)
            stream = ends[0 if kind == "reading end" else -1]
            os.fchown(stream, uid, gid)
            os.fchmod(stream, mode)
            return stream

        yield create_stream


def read_permissions(stream):
    found = os.fstat(stream)
    return found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)


@pytest.mark.parametrize(
    ("kind", "number", "owner", "mode"),
    [
        ("reading end", 0, (0, 0), 0o004),
        ("reading end", 0, (0, RED.gid), 0o040),
        ("reading end", 0, (RED.uid, 0), 0o400),
        ("writing end", 1, (0, 0), 0o006),
        ("writing end", 2, (0, 0), 0o006),
        ("writing end", 0, (0, 0), 0),
        ("reading end", 1, (0, 0), 0),
        ("file", 0, (0, 0), 0),
        ("file", 1, (0, 0), 0),
        ("terminal", 0, (0, 0), 0),
    ],
)
def test_service_may_reopen_a_pipe_only_if_it_is_a_readable_stdin_or_a_writable_output(
    create, kind, number, owner, mode
):
    stream = create(kind, 0, *owner)
    with replace_streams({number: stream}), opened_by_name(RED):
        assert read_permissions(stream) == (*owner, mode)


@pytest.mark.parametrize(
    ("kind", "number", "before", "during"),
    [
        ("fifo", 0, (0, 0o600), (RED.gid, 0o1640)),
        ("fifo", 0, (0, 0o622), (RED.gid, 0o1642)),
        ("fifo", 0, (0, 0o644), (0, 0o644)),
        ("fifo", 1, (0, 0o600), (RED.gid, 0o1660)),
        ("fifo", 1, (0, 0o660), (0, 0o660)),
        ("terminal", 1, (0, 0o660), (RED.gid, 0o1620)),
        ("terminal", 1, (0, 0o622), (0, 0o622)),
        ("terminal", 2, (RED.gid, 0o640), (RED.gid, 0o1660)),
    ],
)
def test_service_gets_only_temporary_permissions_on_an_inherited_fifo_or_terminal(
    create, kind, number, before, during
):
    stream = create(kind, before[1], gid=before[0])
    with replace_streams({number: stream}), opened_by_name(RED):
        assert read_permissions(stream) == (0, *during)
    assert read_permissions(stream) == (0, *before)


@pytest.mark.parametrize("first_to_end", [0, 1])
def test_permissions_of_a_shared_terminal_are_restored_whichever_service_exits_first(
    create, first_to_end
):
    terminal = create("terminal", 0o620)
    with replace_streams({1: terminal}), ExitStack() as red, ExitStack() as blue:
        red.enter_context(opened_by_name(RED))
        blue.enter_context(opened_by_name(BLUE))
        (red, blue)[first_to_end].close()
        assert os.fstat(terminal).st_gid == (0, RED.gid)[first_to_end]
    assert read_permissions(terminal) == (0, 0, 0o620)


@pytest.mark.parametrize(("flags", "rights"), [(os.O_RDONLY, 0o4), (os.O_WRONLY, None)])
def test_service_is_granted_access_to_a_fifo_on_stdin_only_if_stdin_is_readable(
    create, tmp_path, flags, rights
):
    fifo = create("fifo", 0o660)
    with (
        linux.opened(tmp_path / "fifo", flags) as end,
        replace_streams({0: end}),
        opened_by_name(RED),
    ):
        assert acl.load(fifo).get((acl.USER, RED.uid)) == rights
    assert acl.load(fifo) == acl.from_mode(0o660)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize(
    ("outputs", "copied"),
    [
        ([("file", 0o600)], [True, True]),
        ([("file", 0o600), ("fifo", 0o660)], [True, True]),
        ([("file", 0o600), ("fifo", 0o600)], [True, False]),
        ([("file", 0o622), ("writing end", 0o660)], [False, False]),
    ],
)
def test_agent_relays_output_only_if_the_service_cannot_open_the_stream_itself(
    create, outputs, copied
):
    created = [create(*output) for output in outputs]
    given = {1: created[0], 2: created[-1]}
    with replace_streams(given):
        captured = capture_output(RED)
        replaced = [not os.path.sameopenfile(*pair) for pair in given.items()]
        is_shared = os.path.sameopenfile(1, 2)
        if captured:
            captured.finish(was_signalled=False)
    assert replaced == copied
    assert bool(captured) == any(copied)
    assert is_shared == (len(outputs) == 1)


def test_closed_standard_streams_are_reopened_without_leaking_descriptors():
    with replace_streams({}):
        before = set(Path("/proc/self/fd").iterdir())
        os.close(0)
        os.close(2)
        standard_streams.open_closed()
        assert all(map(os.get_inheritable, range(3)))
        assert set(Path("/proc/self/fd").iterdir()) == before


def test_terminal_has_no_group_permissions_while_its_group_changes(create, monkeypatch):
    terminal, fchown, rights = create("terminal", 0o640), os.fchown, []

    def note_and_fchown(stream, *owner):
        rights.append(os.fstat(stream).st_mode & stat.S_IRWXG)
        fchown(stream, *owner)

    monkeypatch.setattr(os, "fchown", note_and_fchown)
    with replace_streams({1: terminal}), opened_by_name(RED):
        pass
    assert rights == [0, 0]


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_output_is_always_captured_for_a_service_with_log_collection_enabled(tmp_path):
    with replace_streams({}):
        captured = capture_output(RED._replace(log_socket=tmp_path / "logs/red/1.sock"))
        assert captured.finish(was_signalled=False) == 0
