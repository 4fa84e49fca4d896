"""Tests `Generations`, which puts each version of a service's files in a numbered directory."""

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


def build_file(target: str, value: bytes = b"value", **fields: int) -> PlainFile:
    return PlainFile(target, SecretBytes(value), None, GID, 0o440)._replace(**fields)


def publish(generations: Generations, *files: PlainFile, group: int = GID, **options: bool) -> None:
    generations.publish(files, b"manifest", group, 0o750, **options)


def list_names(path: Path) -> set[str]:
    return {entry.name for entry in path.iterdir()}


def read_mode(path: Path) -> int:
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


def fail_with(error: int):
    def call(*_: object, **__: object) -> None:
        raise OSError(error, os.strerror(error))

    return call


def test_empty_directory_is_reported_as_holding_no_secret_files(generations: Generations) -> None:
    generations.adopt()
    assert generations.current() is None
    assert generations.manifest() is None
    assert generations.held() == ()
    assert not generations.is_complete()
    assert not generations.list_superseded()


@pytest.mark.parametrize("complete", [True, False])
def test_publishing_files_creates_a_numbered_directory_a_symlink_and_a_manifest(
    generations, tmp_path: Path, complete: bool
) -> None:
    publish(generations, build_file("db"), link_unchanged=True, complete=complete)
    markers = {"..manifest"} if complete else {"..manifest", "..incomplete"}
    assert list_names(tmp_path) == {"db", "..data", "..1"}
    assert list_names(tmp_path / "..1") == {"db", *markers}
    assert {read_mode(tmp_path / "..1" / name) for name in ("db", *markers)} == {0o440}
    assert read_mode(tmp_path / "..1") == 0o750
    assert generations.held() == ("db",)
    assert generations.manifest() == b"manifest"
    assert generations.is_complete() is complete


def test_old_versions_of_secret_files_are_deleted_after_a_minute(generations, tmp_path):
    publish(generations, build_file("db", b"old"), build_file("removed"))
    assert not generations.list_superseded()
    assert generations.sweep(0.0) == 0  # later sweeps must not rely on this finding
    publish(generations, build_file("db", b"new"))
    assert list_names(tmp_path) == {"db", "..data", "..1", "..2"}
    assert (tmp_path / "..1/db").read_bytes() == b"old"
    assert read_mode(tmp_path / "..1/db") == 0o440
    assert generations.list_superseded()
    assert [generations.sweep(now_s) for now_s in (100.0, 159.9, 160.0)] == [1, 1, 0]
    assert list_names(tmp_path) == {"db", "..data", "..2"}


@pytest.mark.parametrize(
    ("after", "options", "is_shared"),
    [
        (build_file("db"), {"link_unchanged": True}, True),
        (build_file("db", uid=UID), {"link_unchanged": True}, True),
        (build_file("db"), {}, False),
        (build_file("db", b"other"), {"link_unchanged": True}, False),
        (build_file("db", mode=0o400), {"link_unchanged": True}, False),
    ],
)
def test_update_reuses_a_secret_file_only_if_its_content_and_mode_are_unchanged(
    generations, tmp_path: Path, after: PlainFile, options: dict, is_shared: bool
) -> None:
    publish(generations, build_file("db"))
    publish(generations, after, build_file("new"), **options)
    assert (tmp_path / "db").samefile(tmp_path / "..1/db") is is_shared
    generations.drop_superseded()
    assert (tmp_path / "db").read_bytes() == after.value.reveal()
    assert (tmp_path / "new").read_bytes() == b"value"


def test_failed_publish_keeps_old_files_and_leaves_no_new_ones(generations, tmp_path, monkeypatch):
    publish(generations, build_file("db", b"old"))
    symlink = os.symlink

    def fail_at_the_last(source: str, name: str, **options: int) -> None:
        (fail_with(errno.ENOSPC) if name == "..data.new" else symlink)(source, name, **options)

    monkeypatch.setattr(os, "symlink", fail_at_the_last)
    with pytest.raises(OSError):
        publish(generations, build_file("db", b"new"), build_file("added"))
    assert list_names(tmp_path) == {"db", "..data", "..1"}
    assert (tmp_path / "db").read_bytes() == b"old"


def test_value_is_written_completely_despite_short_writes(generations, tmp_path, monkeypatch):
    write = os.write
    with monkeypatch.context() as patched:
        patched.setattr(os, "write", lambda fd, content: write(fd, content[:2]))
        publish(generations, build_file("db"))
    assert (tmp_path / "db").read_bytes() == b"value"


def test_agent_without_cap_chown_can_publish_files_only_for_its_own_group(generations, monkeypatch):
    monkeypatch.setattr(os, "fchown", fail_with(errno.EPERM))
    publish(generations, build_file("db"))
    with pytest.raises(InvalidReference):
        publish(generations, build_file("db", gid=OTHER))


@pytest.mark.needs_root
def test_secret_files_get_the_requested_uid_and_gid_but_the_manifest_only_the_gid(
    generations, tmp_path: Path
):
    files = build_file("own", gid=OTHER), build_file("given", uid=OTHER)
    publish(generations, build_file("given"))
    publish(generations, *files, group=OTHER, link_unchanged=True)
    found = [(tmp_path / "..2" / name).stat() for name in ("own", "given", "..manifest", "")]
    owners = [(status.st_uid, status.st_gid) for status in found]
    assert owners == [(UID, OTHER), (OTHER, GID), (UID, OTHER), (UID, OTHER)]


def test_wiping_a_secrets_directory_leaves_only_the_agent_socket(generations, tmp_path):
    bind_socket(tmp_path / SOCKET)
    before = list_names(Path("/proc/self/fd"))
    publish(generations, build_file("db"))
    publish(generations, build_file("db", b"new"))
    generations.clear()
    assert list_names(tmp_path) == {SOCKET}
    assert list_names(Path("/proc/self/fd")) <= before


def test_clearing_a_secrets_directory_continues_after_a_failure_and_reports_it(
    generations, tmp_path, monkeypatch
):
    publish(generations, build_file("db"))
    publish(generations, build_file("db", b"new"))
    errors = iter((errno.EBUSY, errno.EIO))
    with monkeypatch.context() as patched:
        patched.setattr(os, "rmdir", lambda *_, **__: fail_with(next(errors))())
        with pytest.raises(OSError) as failed:
            generations.clear()
    assert failed.value.errno == errno.EBUSY
    assert list_names(tmp_path / "..1") == list_names(tmp_path / "..2") == set()


def test_symlink_inside_a_generation_directory_is_never_followed(
    generations, tmp_path: Path, tmp_path_factory
):
    outside = tmp_path_factory.mktemp("outside") / "file"
    outside.write_bytes(b"value")
    outside.chmod(0o400)
    changed_ns = outside.stat().st_ctime_ns
    publish(generations, build_file("db"))
    for name in ("db", "..manifest"):
        (tmp_path / "..1" / name).unlink()
        (tmp_path / "..1" / name).symlink_to(outside)
    (tmp_path / "db").unlink()
    (tmp_path / "db").symlink_to("..data/db")
    with pytest.raises(OSError):
        generations.manifest()
    generations.adopt()
    assert read_mode(outside) == 0o400
    publish(generations, build_file("db", mode=0o400), link_unchanged=True)
    assert not (tmp_path / "db").samefile(outside)
    assert read_mode(outside) == 0o400
    assert outside.stat().st_ctime_ns == changed_ns
    generations.clear()
    assert outside.read_bytes() == b"value"


@pytest.mark.parametrize("kind", ["link", "file"])
def test_wiping_a_mount_fails_rather_than_follow_a_link_out_of_the_mount(
    generations, tmp_path, tmp_path_factory, kind
):
    outside = tmp_path_factory.mktemp("outside")
    (outside / "file").touch(0o400)
    if kind == "link":
        (tmp_path / "..1").symlink_to(outside)
    else:
        (tmp_path / "..1").hardlink_to(outside / "file")
    with pytest.raises(OSError):
        generations.clear()
    assert read_mode(outside / "file") == 0o400


@pytest.mark.needs_root
def test_unprivileged_agent_can_replace_and_erase_read_only_files(
    generations, directory: int, tmp_path: Path
) -> None:
    with as_owner_without_capabilities(directory):
        generations.publish([build_file("db", b"old")], b"", GID, 0o555)
        assert stat.S_IMODE(os.stat("..1/..manifest", dir_fd=directory).st_mode) == 0o444
        old = os.open("..1/db", os.O_RDONLY, dir_fd=directory)
        os.utime(old, (0, 0))
        generations.publish([build_file("db", b"new")], b"", GID, 0o550)
        is_complete, touched_s = generations.is_complete(), os.fstat(old).st_mtime
        os.close(old)
        generations.clear()
    assert is_complete
    assert touched_s > 0, "those who watch the old file were not woken"
    assert list_names(tmp_path) == set()


def test_secret_read_from_a_file_for_comparison_is_wiped_from_memory(generations, monkeypatch):
    read_back = []

    def note(content: bytes) -> SecretBytes:
        read_back.append(SecretBytes(content))
        return read_back[-1]

    publish(generations, build_file("db"))
    monkeypatch.setattr("strongroom.agent.mounts.generations.SecretBytes", note)
    publish(generations, build_file("db"), link_unchanged=True)
    assert [any(value.reveal()) for value in read_back] == [False]


def test_new_files_are_private_until_final_mode_is_set(generations, monkeypatch) -> None:
    fchmod, modes_before = os.fchmod, []

    def note(fd: int, wanted: int) -> None:
        modes_before.append(os.fstat(fd).st_mode)
        fchmod(fd, wanted)

    monkeypatch.setattr(os, "fchmod", note)
    publish(generations, build_file("db"), complete=False)
    assert [before & 0o077 for before in modes_before] == [0, 0, 0, 0]


@pytest.mark.parametrize(
    "owner", [UID, pytest.param(OTHER, marks=pytest.mark.needs_root, id="given")]
)
@pytest.mark.parametrize("is_open", [False, True])
def test_erased_file_is_overwritten_only_if_no_reader_has_it_open(
    generations, tmp_path: Path, monkeypatch, owner: int, is_open: bool
) -> None:
    value, fillers = 64 * b"v", []
    publish(generations, build_file("db", value, uid=owner))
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


def test_restarted_agent_deletes_only_the_leftovers_of_an_interrupted_update(
    generations, directory, tmp_path
):
    publish(generations, build_file("db"))
    publish(generations, build_file("db", b"new"))
    bind_socket(tmp_path / SOCKET)
    (tmp_path / "..3").mkdir()
    (tmp_path / "..data.new").symlink_to("..3")
    (tmp_path / "added").symlink_to("..data/added")
    (tmp_path / "..2/..manifest").chmod(0o400)
    Generations(directory).adopt()
    assert list_names(tmp_path) == {"db", "..data", "..1", "..2", SOCKET}
    assert read_mode(tmp_path / "..2/..manifest") == 0o440


def test_restarted_agent_empties_a_mount_whose_initial_delivery_was_interrupted(
    generations, tmp_path: Path
):
    (tmp_path / "..1").mkdir()
    generations.adopt()
    assert list_names(tmp_path) == set()


class Killed(BaseException):
    """Raised by patched system calls to simulate an agent that is killed in the middle of updating
    a service's secret files.
    """


UPDATES = {
    "one changes": {"a": b"2", "b": b"1"},
    "both change": {"a": b"2", "b": b"2"},
    "one replaces another": {"a": b"2", "c": b"2"},
}


def until_killed(call, steps):
    """Return `call`, changed to raise Killed instead once the iterator `steps` is used up."""

    def step(*arguments, **options):
        if not next(steps, False):
            raise Killed
        return call(*arguments, **options)

    return step


@pytest.mark.parametrize("update", UPDATES)
def test_agent_killed_while_publishing_leaves_either_all_old_files_or_all_new_files(
    generations, directory, tmp_path, monkeypatch, update
):
    old, new = {"a": b"1", "b": b"1"}, UPDATES[update]

    def read(place):
        return {path.name: path.read_bytes() for path in place.glob("[!.]*") if path.exists()}

    for count in itertools.count():
        publish(generations, *itertools.starmap(build_file, old.items()))
        steps = iter(count * [True])
        with monkeypatch.context() as patched, contextlib.suppress(Killed):
            for name in ("mkdir", "link", "symlink", "rename", "unlink"):
                patched.setattr(os, name, until_killed(getattr(os, name), steps))
            publish(generations, *itertools.starmap(build_file, new.items()), link_unchanged=True)
            break
        assert read(tmp_path) in (old, new)
        with (tmp_path / "a").open("rb") as reader:
            Generations(directory).adopt()
            assert read(tmp_path) == read(tmp_path / "..data")
            assert [path.name for path in tmp_path.iterdir() if path.is_symlink()] == ["..data"]
            generations.clear()
            assert reader.read() == b""
            assert list_names(tmp_path) == set()
    assert read(tmp_path) == new


def test_update_of_a_single_file_replaces_it_directly_without_a_temporary_symlink(
    generations, tmp_path, monkeypatch
):
    publish(generations, build_file("db", b"old"), build_file("key"))
    rename, seen = os.rename, []

    def rename_and_look(*paths, **directories):
        rename(*paths, **directories)
        seen.append(((tmp_path / "db").resolve(), (tmp_path / "db").read_bytes()))

    monkeypatch.setattr(os, "rename", rename_and_look)
    publish(generations, build_file("db", b"new"), build_file("key"), link_unchanged=True)
    assert set(seen) == {(tmp_path / "db", b"new")}


def test_secret_file_is_still_published_if_creating_a_hard_link_fails(
    generations, tmp_path, monkeypatch
):
    monkeypatch.setattr(os, "link", fail_with(errno.ENOSPC))
    publish(generations, build_file("db"))
    assert (tmp_path / "db").read_bytes() == b"value"


def test_failed_rename_leaves_no_temporary_hard_link_to_a_secret_file(
    generations, tmp_path, monkeypatch
):
    monkeypatch.setattr(os, "rename", fail_with(errno.EBUSY))
    (tmp_path / "..1").mkdir()
    (tmp_path / "..1/db").write_bytes(b"value")
    (tmp_path / "..data").symlink_to("..1")
    (tmp_path / "db").symlink_to("..data/db")
    generations.adopt()
    assert (tmp_path / "db").stat().st_nlink == 1
    with pytest.raises(OSError):
        publish(generations, build_file("db", b"new"))
    assert list_names(tmp_path) == {"db", "..data", "..1"}


def test_world_readable_file_in_world_readable_directory_is_published_as_a_hard_link(
    generations, tmp_path
):
    """The agent exposes a secret file through a symlink if a hard link would let more users read
    it. If everyone may read the file anyway, as in volumes of the Docker volume plugin, that
    fallback is not needed.
    """
    tmp_path.chmod(0o755)
    generations.publish([build_file("db", mode=0o444)], b"", GID, 0o755)
    assert not (tmp_path / "db").is_symlink()


FOREIGN_ENTRIES = {
    "file as target": lambda path: (path / "db").touch(),
    "directory as next set": lambda path: (path / "..data.new").mkdir(),
    "file as socket": lambda path: (path / SOCKET).touch(),
    "file as generation": lambda path: (path / "..1").touch(),
    "pipe as generation": lambda path: os.mkfifo(path / "..1"),
    "other directory": lambda path: (path / "data").mkdir(),
    "current set elsewhere": lambda path: (path / "..data").symlink_to("elsewhere"),
    "target elsewhere": lambda path: (path / "db").symlink_to("..data/other"),
}


@pytest.mark.parametrize("entry", FOREIGN_ENTRIES)
def test_restarted_agent_refuses_a_mount_with_unexpected_directory_entries(
    generations, tmp_path: Path, entry: str
):
    FOREIGN_ENTRIES[entry](tmp_path)
    with pytest.raises(MountRefused):
        generations.adopt()


def test_restarted_agent_refuses_a_mount_whose_secret_file_someone_else_replaced(
    generations, tmp_path
):
    publish(generations, build_file("db"))
    (tmp_path / "db").unlink()
    (tmp_path / "db").write_bytes(b"value")
    with pytest.raises(MountRefused):
        generations.adopt()


@pytest.mark.needs_root
def test_restarted_agent_refuses_a_generation_directory_owned_by_another_user(
    generations, tmp_path: Path
):
    (tmp_path / "..1").mkdir()
    os.chown(tmp_path / "..1", OTHER, OTHER)
    with pytest.raises(MountRefused):
        generations.adopt()


def test_restarted_agent_deletes_secret_files_that_were_written_but_never_made_visible(
    generations, tmp_path
):
    publish(generations, build_file("db"))
    (tmp_path / "..data").unlink()
    generations.adopt()
    assert list_names(tmp_path) == set()


def test_restarted_agent_finishes_an_interrupted_deletion_of_files(
    generations, tmp_path, monkeypatch
):
    publish(generations, build_file("a"), build_file("b"), build_file("c"))
    publish(generations, build_file("db"), build_file("api"))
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
    assert list_names(tmp_path) == {"api", "..data", "..2"}
    assert list_names(tmp_path / "..2") == {"api", "..manifest"}


def test_agent_killed_while_erasing_old_files_never_adopts_them_without_their_manifest(
    generations, directory, monkeypatch
):
    """Only the manifest tells a restarted agent that the lease of an old file has expired."""
    for count in itertools.count():
        publish(generations, build_file("db", b"old"))
        publish(generations, build_file("db", b"new"))
        steps = iter(count * [True])
        with monkeypatch.context() as patched, contextlib.suppress(Killed):
            for name in ("ftruncate", "rename", "unlink", "rmdir"):
                patched.setattr(os, name, until_killed(getattr(os, name), steps))
            generations.drop_superseded()
            break
        restarted = Generations(directory)
        restarted.adopt()
        assert {restarted.manifest(name) for name in restarted.list_superseded()} <= {b"manifest"}
        restarted.clear()
    assert count > 3


@pytest.mark.parametrize("complete", [True, False])
def test_mount_is_flagged_incomplete_before_a_required_file_is_erased(
    generations, tmp_path, monkeypatch, complete
):
    generations.reduce_in_place((), complete=complete)
    publish(generations, build_file("db"), build_file("api"))
    truncate, seen = os.ftruncate, []

    def look_and_truncate(*arguments):
        seen.append(generations.is_complete())
        truncate(*arguments)

    monkeypatch.setattr(os, "ftruncate", look_and_truncate)
    generations.reduce_in_place({"api"}, complete=complete)
    assert seen == [complete] == [generations.is_complete()]
    assert list_names(tmp_path) == {"api", "..data", "..1"}
    assert {read_mode(entry) for entry in (tmp_path / "..1").iterdir()} == {0o440}


@pytest.mark.parametrize("restarts", [False, True])
def test_only_changed_files_get_a_timestamp_update_to_wake_file_watchers(
    generations, directory, tmp_path, restarts
):
    publish(generations, build_file("db", b"old"), build_file("api"))
    publish(generations, build_file("db", b"new"), build_file("api"), link_unchanged=True)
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
def test_erased_file_still_gets_a_timestamp_update_to_wake_file_watchers(
    generations, tmp_path, is_dropped, finish
):
    publish(generations, build_file("db", b"old"))
    with (tmp_path / "db").open() as old:
        publish(generations, build_file("db", b"new"))
        if is_dropped:
            generations.drop_superseded()
        else:
            generations.erase("..1", ["db"])
        os.utime(old.fileno(), (0, 1))
        finish(generations)
        assert os.fstat(old.fileno()).st_atime == 1


@pytest.mark.needs_root
def test_secret_file_that_was_locked_during_deletion_is_emptied_when_the_mount_is_closed(
    generations, tmp_path
):
    publish(generations, build_file("db"))
    with file_lease(tmp_path / "db") as reader:
        generations.clear()
        release_lease(reader)
        generations.close()
        assert reader.read() == b""
