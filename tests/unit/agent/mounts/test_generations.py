"""The generations in a plain directory: what is published, shared, adopted and removed."""

import contextlib
import errno
import itertools
import os
import socket
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.agent.host import linux
from strongroom.agent.mounts.generations import SOCKET, Generations, PlainFile
from strongroom.agent.mounts.watchers import REMINDER_S
from strongroom.agent.workload.call import short_address
from strongroom.cluster.protocol.errors import InvalidReference, MountRefused
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.host.mounts import file_lease, release_lease

UID, GID = os.geteuid(), os.getegid()
OTHER = 61_001


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[int]:
    with linux.opened(tmp_path, os.O_RDONLY | os.O_DIRECTORY) as descriptor:
        yield descriptor


@pytest.fixture
def generations(directory: int) -> Generations:
    return Generations(directory)


def file(target: str, value: bytes = b"value", **fields: int) -> PlainFile:
    return PlainFile(target, SecretBytes(value), None, GID, 0o440)._replace(**fields)


def publish(generations: Generations, *files: PlainFile, group: int = GID, **options: bool) -> None:
    generations.publish(files, b"manifest", group, 0o750, **options)


def names(path: Path) -> set[str]:
    return {entry.name for entry in path.iterdir()}


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def bind_socket(path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as listener, short_address(path) as address:
        listener.bind(address)


@contextlib.contextmanager
def as_owner_without_capabilities(directory: int) -> Iterator[None]:
    os.fchown(directory, OTHER, -1)
    os.seteuid(OTHER)
    try:
        yield
    finally:
        os.seteuid(UID)


def refuse(error: int):
    def call(*_: object, **__: object) -> None:
        raise OSError(error, os.strerror(error))

    return call


def test_empty_directory_has_no_set(generations: Generations) -> None:
    generations.adopt()
    assert generations.current() is None
    assert generations.manifest() is None
    assert generations.held() == ()
    assert not generations.is_complete()
    assert not generations.list_superseded()


@pytest.mark.parametrize("complete", [True, False])
def test_set_has_the_layout_that_programs_know(generations, tmp_path: Path, complete: bool) -> None:
    publish(generations, file("db"), link_unchanged=True, complete=complete)
    markers = {"..manifest"} if complete else {"..manifest", "..incomplete"}
    assert names(tmp_path) == {"db", "..data", "..1"}
    assert names(tmp_path / "..1") == {"db", *markers}
    assert {mode(tmp_path / "..1" / name) for name in ("db", *markers)} == {0o440}
    assert mode(tmp_path / "..1") == 0o750
    assert generations.held() == ("db",)
    assert generations.manifest() == b"manifest"
    assert generations.is_complete() is complete


def test_superseded_set_stays_intact_for_a_minute_from_the_first_sweep(generations, tmp_path):
    publish(generations, file("db", b"old"), file("removed"))
    assert not generations.list_superseded()
    publish(generations, file("db", b"new"))
    assert names(tmp_path) == {"db", "..data", "..1", "..2"}
    assert (tmp_path / "..1/db").read_bytes() == b"old"
    assert mode(tmp_path / "..1/db") == 0o440
    assert generations.list_superseded()
    assert [generations.sweep(now_s) for now_s in (100.0, 159.9, 160.0)] == [1, 1, 0]
    assert names(tmp_path) == {"db", "..data", "..2"}


@pytest.mark.parametrize(
    ("after", "options", "is_shared"),
    [
        (file("db"), {"link_unchanged": True}, True),
        (file("db", uid=UID), {"link_unchanged": True}, True),
        (file("db"), {}, False),
        (file("db", b"other"), {"link_unchanged": True}, False),
        (file("db", mode=0o400), {"link_unchanged": True}, False),
    ],
)
def test_only_an_unchanged_file_is_shared_on_request(
    generations, tmp_path: Path, after: PlainFile, options: dict, is_shared: bool
) -> None:
    publish(generations, file("db"))
    publish(generations, after, file("new"), **options)
    assert (tmp_path / "db").samefile(tmp_path / "..1/db") is is_shared
    generations.drop_superseded()
    assert (tmp_path / "db").read_bytes() == after.value.reveal()
    assert (tmp_path / "new").read_bytes() == b"value"


def test_failed_set_leaves_nothing_and_the_old_one_stays(generations, tmp_path, monkeypatch):
    publish(generations, file("db", b"old"))
    symlink = os.symlink

    def fail_at_the_last(source: str, name: str, **options: int) -> None:
        (refuse(errno.ENOSPC) if name == "..data.new" else symlink)(source, name, **options)

    monkeypatch.setattr(os, "symlink", fail_at_the_last)
    with pytest.raises(OSError):
        publish(generations, file("db", b"new"), file("added"))
    assert names(tmp_path) == {"db", "..data", "..1"}
    assert (tmp_path / "db").read_bytes() == b"old"


def test_value_is_written_whole_although_the_kernel_takes_parts(generations, tmp_path, monkeypatch):
    write = os.write
    with monkeypatch.context() as patched:
        patched.setattr(os, "write", lambda fd, content: write(fd, content[:2]))
        publish(generations, file("db"))
    assert (tmp_path / "db").read_bytes() == b"value"


def test_agent_that_may_not_chown_serves_only_its_own_group(generations, monkeypatch) -> None:
    monkeypatch.setattr(os, "fchown", refuse(errno.EPERM))
    publish(generations, file("db"))
    with pytest.raises(InvalidReference):
        publish(generations, file("db", gid=OTHER))


@pytest.mark.needs_root
def test_files_get_their_owner_and_the_rest_only_the_group(generations, tmp_path: Path) -> None:
    files = file("own", gid=OTHER), file("given", uid=OTHER)
    publish(generations, file("given"))
    publish(generations, *files, group=OTHER, link_unchanged=True)
    found = [(tmp_path / "..2" / name).stat() for name in ("own", "given", "..manifest", "")]
    owners = [(one.st_uid, one.st_gid) for one in found]
    assert owners == [(UID, OTHER), (OTHER, GID), (UID, OTHER), (UID, OTHER)]


def test_clearing_leaves_only_the_socket_and_closes_every_file(generations, tmp_path) -> None:
    bind_socket(tmp_path / SOCKET)
    before = names(Path("/proc/self/fd"))
    publish(generations, file("db"))
    publish(generations, file("db", b"new"))
    generations.clear()
    assert names(tmp_path) == {SOCKET}
    assert names(Path("/proc/self/fd")) <= before


def test_clearing_goes_on_after_a_failure_and_reports_it(generations, tmp_path, monkeypatch):
    publish(generations, file("db"))
    publish(generations, file("db", b"new"))
    errors = iter((errno.EBUSY, errno.EIO))
    with monkeypatch.context() as patched:
        patched.setattr(os, "rmdir", lambda *_, **__: refuse(next(errors))())
        with pytest.raises(OSError) as failed:
            generations.clear()
    assert failed.value.errno == errno.EBUSY
    assert names(tmp_path / "..1") == names(tmp_path / "..2") == set()


def test_link_in_a_generation_is_neither_read_shared_nor_erased(
    generations, tmp_path: Path, tmp_path_factory
) -> None:
    outside = tmp_path_factory.mktemp("outside") / "file"
    outside.write_bytes(b"value")
    outside.chmod(0o400)
    changed_ns = outside.stat().st_ctime_ns
    publish(generations, file("db"))
    for name in ("db", "..manifest"):
        (tmp_path / "..1" / name).unlink()
        (tmp_path / "..1" / name).symlink_to(outside)
    (tmp_path / "db").unlink()
    (tmp_path / "db").symlink_to("..data/db")
    with pytest.raises(OSError):
        generations.manifest()
    generations.adopt()
    assert mode(outside) == 0o400
    publish(generations, file("db", mode=0o400), link_unchanged=True)
    assert not (tmp_path / "db").samefile(outside)
    assert mode(outside) == 0o400
    assert outside.stat().st_ctime_ns == changed_ns
    generations.clear()
    assert outside.read_bytes() == b"value"


@pytest.mark.parametrize("kind", ["link", "file"])
def test_only_a_directory_is_taken_for_a_generation(generations, tmp_path, tmp_path_factory, kind):
    outside = tmp_path_factory.mktemp("outside")
    (outside / "file").touch(0o400)
    if kind == "link":
        (tmp_path / "..1").symlink_to(outside)
    else:
        (tmp_path / "..1").hardlink_to(outside / "file")
    with pytest.raises(OSError):
        generations.clear()
    assert mode(outside / "file") == 0o400


@pytest.mark.needs_root
def test_agent_without_capabilities_replaces_and_erases_what_nobody_may_write(
    generations, directory: int, tmp_path: Path
) -> None:
    with as_owner_without_capabilities(directory):
        generations.publish([file("db", b"old")], b"", GID, 0o555)
        assert stat.S_IMODE(os.stat("..1/..manifest", dir_fd=directory).st_mode) == 0o444
        old = os.open("..1/db", os.O_RDONLY, dir_fd=directory)
        os.utime(old, (0, 0))
        generations.publish([file("db", b"new")], b"", GID, 0o550)
        is_complete, touched_s = generations.is_complete(), os.fstat(old).st_mtime
        os.close(old)
        generations.clear()
    assert is_complete
    assert touched_s > 0, "those who watch the old file were not woken"
    assert names(tmp_path) == set()


def test_value_that_is_read_back_for_a_comparison_is_wiped(generations, monkeypatch) -> None:
    read_back = []

    def note(content: bytes) -> SecretBytes:
        read_back.append(SecretBytes(content))
        return read_back[-1]

    publish(generations, file("db"))
    monkeypatch.setattr("strongroom.agent.mounts.generations.SecretBytes", note)
    publish(generations, file("db"), link_unchanged=True)
    assert [any(value.reveal()) for value in read_back] == [False]


def test_nobody_else_has_access_before_the_set_has_its_owners(generations, monkeypatch) -> None:
    fchmod, modes_before = os.fchmod, []

    def note(fd: int, wanted: int) -> None:
        modes_before.append(os.fstat(fd).st_mode)
        fchmod(fd, wanted)

    monkeypatch.setattr(os, "fchmod", note)
    publish(generations, file("db"), complete=False)
    assert [before & 0o077 for before in modes_before] == [0, 0, 0, 0]


@pytest.mark.parametrize(
    "owner", [UID, pytest.param(OTHER, marks=pytest.mark.needs_root, id="given")]
)
@pytest.mark.parametrize("is_open", [False, True])
def test_erased_file_is_overwritten_unless_somebody_could_read_that(
    generations, tmp_path: Path, monkeypatch, owner: int, is_open: bool
) -> None:
    value, fillers = 64 * b"v", []
    publish(generations, file("db", value, uid=owner))
    inode, write = (tmp_path / "db").stat().st_ino, os.write

    def note(fd: int, content: bytes) -> int:
        if os.fstat(fd).st_ino == inode:
            assert os.fstat(fd).st_uid == UID, "without CAP_LEASE, only the owner gets the lease"
            fillers.append(bytes(content))
        return write(fd, content)

    with (tmp_path / "db" if is_open else Path(os.devnull)).open("rb") as reader:
        with monkeypatch.context() as patched:
            patched.setattr(os, "write", note)
            generations.clear()
        assert reader.read() == b""
    assert [len(filler) for filler in fillers] == ([] if is_open else [len(value)])
    assert value not in fillers


def test_adopting_keeps_what_was_published_and_drops_the_rest(generations, directory, tmp_path):
    publish(generations, file("db"))
    publish(generations, file("db", b"new"))
    bind_socket(tmp_path / SOCKET)
    (tmp_path / "..3").mkdir()
    (tmp_path / "..data.new").symlink_to("..3")
    (tmp_path / "added").symlink_to("..data/added")
    (tmp_path / "..2/..manifest").chmod(0o400)
    Generations(directory).adopt()
    assert names(tmp_path) == {"db", "..data", "..1", "..2", SOCKET}
    assert mode(tmp_path / "..2/..manifest") == 0o440


def test_adopting_drops_a_first_set_that_was_never_published(generations, tmp_path: Path) -> None:
    (tmp_path / "..1").mkdir()
    generations.adopt()
    assert names(tmp_path) == set()


class Killed(BaseException):
    """Ends a publish at a step, and every later step too."""


UPDATES = {
    "one changes": {"a": b"2", "b": b"1"},
    "both change": {"a": b"2", "b": b"2"},
    "one replaces another": {"a": b"2", "c": b"2"},
}


@pytest.mark.parametrize("update", UPDATES)
def test_agent_that_is_killed_at_any_step_leaves_one_set_and_its_successor_erases_all(
    generations, directory, tmp_path, monkeypatch, update
):
    old, new = {"a": b"1", "b": b"1"}, UPDATES[update]

    def read(place):
        return {path.name: path.read_bytes() for path in place.glob("[!.]*") if path.exists()}

    def until_killed(call, steps):
        return lambda *names, **options: call(*names, **options) if next(steps, 0) else kill()

    def kill():
        raise Killed

    for count in itertools.count():
        publish(generations, *itertools.starmap(file, old.items()))
        steps = iter(count * [True])
        with monkeypatch.context() as patched, contextlib.suppress(Killed):
            for name in ("mkdir", "link", "symlink", "rename", "unlink"):
                patched.setattr(os, name, until_killed(getattr(os, name), steps))
            publish(generations, *itertools.starmap(file, new.items()), link_unchanged=True)
            break
        assert read(tmp_path) in (old, new)
        with (tmp_path / "a").open("rb") as reader:
            Generations(directory).adopt()
            assert read(tmp_path) == read(tmp_path / "..data")
            assert [path.name for path in tmp_path.iterdir() if path.is_symlink()] == ["..data"]
            generations.clear()
            assert reader.read() == b""
            assert names(tmp_path) == set()
    assert read(tmp_path) == new


def test_single_change_is_never_a_symlink_and_precedes_that_of_the_set(
    generations, tmp_path, monkeypatch
):
    publish(generations, file("db", b"old"), file("key"))
    rename, seen = os.rename, []

    def rename_and_look(*paths, **directories):
        rename(*paths, **directories)
        seen.append(((tmp_path / "db").resolve(), (tmp_path / "db").read_bytes()))

    monkeypatch.setattr(os, "rename", rename_and_look)
    publish(generations, file("db", b"new"), file("key"), link_unchanged=True)
    assert set(seen) == {(tmp_path / "db", b"new")}


def test_set_stays_readable_if_no_hard_link_can_be_made(generations, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "link", refuse(errno.ENOSPC))
    publish(generations, file("db"))
    assert (tmp_path / "db").read_bytes() == b"value"


def test_failed_rename_leaves_no_link_that_would_keep_a_file_from_being_erased(
    generations, tmp_path, monkeypatch
):
    monkeypatch.setattr(os, "rename", refuse(errno.EBUSY))
    (tmp_path / "..1").mkdir()
    (tmp_path / "..1/db").write_bytes(b"value")
    (tmp_path / "..data").symlink_to("..1")
    (tmp_path / "db").symlink_to("..data/db")
    generations.adopt()
    assert (tmp_path / "db").stat().st_nlink == 1
    with pytest.raises(OSError):
        publish(generations, file("db", b"new"))
    assert names(tmp_path) == {"db", "..data", "..1"}


def test_file_for_everybody_is_a_hard_link_where_everybody_may_enter_its_set(generations, tmp_path):
    """As in the volumes of the Docker plugin."""
    tmp_path.chmod(0o755)
    generations.publish([file("db", mode=0o444)], b"", GID, 0o755)
    assert not (tmp_path / "db").is_symlink()


STRANGERS = {
    "file as target": lambda path: (path / "db").touch(),
    "directory as next set": lambda path: (path / "..data.new").mkdir(),
    "file as socket": lambda path: (path / SOCKET).touch(),
    "file as generation": lambda path: (path / "..1").touch(),
    "pipe as generation": lambda path: os.mkfifo(path / "..1"),
    "other directory": lambda path: (path / "data").mkdir(),
    "current set elsewhere": lambda path: (path / "..data").symlink_to("elsewhere"),
    "target elsewhere": lambda path: (path / "db").symlink_to("..data/other"),
}


@pytest.mark.parametrize("stranger", STRANGERS)
def test_adopting_refuses_what_no_agent_creates(generations, tmp_path: Path, stranger: str) -> None:
    STRANGERS[stranger](tmp_path)
    with pytest.raises(MountRefused):
        generations.adopt()


def test_adopting_refuses_a_file_that_took_the_place_of_a_target(generations, tmp_path) -> None:
    publish(generations, file("db"))
    (tmp_path / "db").unlink()
    (tmp_path / "db").write_bytes(b"value")
    with pytest.raises(MountRefused):
        generations.adopt()


@pytest.mark.needs_root
def test_adopting_refuses_a_generation_of_another_user(generations, tmp_path: Path) -> None:
    (tmp_path / "..1").mkdir()
    os.chown(tmp_path / "..1", OTHER, OTHER)
    with pytest.raises(MountRefused):
        generations.adopt()


def test_adopting_drops_a_whole_set_that_was_not_published(generations, tmp_path):
    publish(generations, file("db"))
    (tmp_path / "..data").unlink()
    generations.adopt()
    assert names(tmp_path) == set()


def test_adopting_finishes_an_interrupted_drop_and_erasure(generations, tmp_path, monkeypatch):
    publish(generations, file("a"), file("b"), file("c"))
    publish(generations, file("db"), file("api"))
    with monkeypatch.context() as patched:
        unlink = os.unlink

        def unlink_and_end(*arguments, **options):
            unlink(*arguments, **options)
            raise SystemExit

        patched.setattr(os, "unlink", unlink_and_end)
        with pytest.raises(SystemExit):
            generations.drop_superseded()
    (tmp_path / "db").unlink()
    (tmp_path / "..2/db").rename(tmp_path / "..2/..erased")
    assert generations.held() == ("api",)
    generations.adopt()
    assert names(tmp_path) == {"api", "..data", "..2"}
    assert names(tmp_path / "..2") == {"api", "..manifest"}


@pytest.mark.parametrize("complete", [True, False])
def test_set_that_is_reduced_in_place_is_marked_before_a_file_is_erased(
    generations, tmp_path, monkeypatch, complete
):
    generations.reduce_in_place((), complete=complete)
    publish(generations, file("db"), file("api"))
    truncate, seen = os.ftruncate, []

    def look_and_truncate(*arguments):
        seen.append(generations.is_complete())
        truncate(*arguments)

    monkeypatch.setattr(os, "ftruncate", look_and_truncate)
    generations.reduce_in_place({"api"}, complete=complete)
    assert seen == [complete] == [generations.is_complete()]
    assert names(tmp_path) == {"api", "..data", "..1"}
    assert {mode(entry) for entry in (tmp_path / "..1").iterdir()} == {0o440}


@pytest.mark.parametrize("restarts", [False, True])
def test_watchers_are_reminded_once_and_only_of_changed_files(
    generations, directory, tmp_path, restarts
):
    publish(generations, file("db", b"old"), file("api"))
    publish(generations, file("db", b"new"), file("api"), link_unchanged=True)
    if restarts:
        generations = Generations(directory)
        generations.adopt()
    paths, reminded = ("db", "api", "..data"), []
    for step in range(3):
        for path in paths:
            os.utime(tmp_path / path, (0, 1), follow_symlinks=False)
        generations.sweep(step * REMINDER_S)
        touched = {path for path in paths[:2] if (tmp_path / path).stat().st_atime}
        reminded.append((touched, (tmp_path / "..data").lstat().st_mtime != 1))
    assert reminded == [(set(), False), ({"db"}, True), (set(), False)]


@pytest.mark.parametrize("finish", [publish, Generations.clear, Generations.close])
@pytest.mark.parametrize("is_dropped", [False, True])
def test_watchers_of_an_erased_file_are_still_reminded(generations, tmp_path, is_dropped, finish):
    publish(generations, file("db", b"old"))
    with (tmp_path / "db").open() as old:
        publish(generations, file("db", b"new"))
        if is_dropped:
            generations.drop_superseded()
        else:
            generations.erase("..1", ["db"])
        os.utime(old.fileno(), (0, 1))
        finish(generations)
        assert os.fstat(old.fileno()).st_atime == 1


@pytest.mark.needs_root
def test_closing_empties_a_file_that_is_no_longer_busy(generations, tmp_path):
    publish(generations, file("db"))
    with file_lease(tmp_path / "db") as reader:
        generations.clear()
        release_lease(reader)
        generations.close()
        assert reader.read() == b""
