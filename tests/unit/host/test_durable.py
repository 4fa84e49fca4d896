"""Atomic, durable writes of small files."""

import os
import resource
import stat
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from strongroom.cluster.host import durable
from strongroom.cluster.protocol.errors import AlreadyExists


@contextmanager
def file_size_limit(size: int) -> Iterator[None]:
    """Let the kernel refuse writes beyond `size` bytes, as a full disk does."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def test_a_created_file_is_private_and_alone(tmp_path: Path) -> None:
    path = tmp_path / "seal"
    durable.create(path, b"one")
    assert path.read_bytes() == b"one"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert path.stat().st_nlink == 1
    assert names(tmp_path) == ["seal"]


def test_creating_never_replaces(tmp_path: Path) -> None:
    path = tmp_path / "seal"
    path.write_bytes(b"old")
    with pytest.raises(AlreadyExists):
        durable.create(path, b"new")
    assert path.read_bytes() == b"old"
    assert names(tmp_path) == ["seal"]


def test_replacing_writes_a_new_private_file(tmp_path: Path) -> None:
    path = tmp_path / "seal"
    path.write_bytes(b"old")
    path.chmod(0o644)
    with path.open("rb") as reader:
        durable.replace(path, b"new")
        assert reader.read() == b"old"
    assert path.read_bytes() == b"new"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert names(tmp_path) == ["seal"]


def test_leftovers_of_a_crash_are_replaced(tmp_path: Path) -> None:
    path = tmp_path / "seal"
    (tmp_path / ".seal.tmp").write_bytes(b"half")
    durable.create(path, b"one")
    (tmp_path / ".seal.tmp").hardlink_to(path)
    durable.replace(path, b"two")
    assert path.read_bytes() == b"two"
    assert names(tmp_path) == ["seal"]


def test_a_planted_link_is_not_written_through(tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.write_bytes(b"precious")
    (tmp_path / ".seal.tmp").symlink_to(victim)
    durable.replace(tmp_path / "seal", b"new")
    assert victim.read_bytes() == b"precious"
    assert not (tmp_path / "seal").is_symlink()


def test_a_disk_that_refuses_leaves_the_old_file(tmp_path: Path) -> None:
    path = tmp_path / "seal"
    durable.create(path, b"old")
    with file_size_limit(65_536), pytest.raises(OSError, match="File too large"):
        durable.replace(path, bytes(1_000_000))
    assert path.read_bytes() == b"old"
    assert names(tmp_path) == ["seal"]


def test_a_missing_file_has_no_content(tmp_path: Path) -> None:
    assert durable.read(tmp_path / "seal") is None


def test_a_lock_is_held_until_it_is_closed(tmp_path: Path) -> None:
    held = durable.lock(tmp_path / "lock")
    with pytest.raises(BlockingIOError):
        durable.lock(tmp_path / "lock")
    os.close(held)
    os.close(durable.lock(tmp_path / "lock"))


Erase = Callable[[Path], None]
each_erasure = pytest.mark.parametrize(
    "erase",
    [durable.erase, lambda path: durable.replace_and_erase(path, b"new")],
    ids=["removed", "replaced"],
)


@contextmanager
def key_file(path: Path) -> Iterator[Path]:
    """Create a key file; yield a path that reads it even after its removal, without opening it."""
    durable.create(path, b"key")
    descriptor = os.open(path, os.O_PATH)
    try:
        yield Path(f"/proc/self/fd/{descriptor}")
    finally:
        os.close(descriptor)


@each_erasure
@pytest.mark.parametrize("mode", [0o600, 0o400])
def test_an_erased_key_is_overwritten(tmp_path: Path, erase: Erase, mode: int) -> None:
    with key_file(tmp_path / "key") as old:
        old.chmod(mode)
        erase(tmp_path / "key")
        assert old.read_bytes() == bytes(3)


@each_erasure
@pytest.mark.parametrize("link", [Path.symlink_to, Path.hardlink_to])
def test_nothing_is_erased_through_a_link(
    tmp_path: Path, erase: Erase, link: Callable[[Path, Path], None]
) -> None:
    with key_file(tmp_path / "key") as old:
        link(tmp_path / "link", tmp_path / "key")
        erase(tmp_path / "link")
        assert old.read_bytes() == b"key"
    assert durable.read(tmp_path / "link") != b"key"


@each_erasure
def test_a_reader_of_an_erased_file_gets_all_of_it(tmp_path: Path, erase: Erase) -> None:
    with key_file(tmp_path / "key") as old, old.open("rb") as reader:
        erase(tmp_path / "key")
        assert reader.read() == b"key"


@each_erasure
def test_nothing_is_overwritten_before_the_change_is_durable(
    tmp_path: Path, erase: Erase, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_for_directories(descriptor: int) -> None:
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError("the disk failed")

    with key_file(tmp_path / "key") as old:
        monkeypatch.setattr(os, "fsync", fail_for_directories)
        with pytest.raises(OSError, match="the disk failed"):
            erase(tmp_path / "key")
        assert old.read_bytes() == b"key"


def test_a_failure_to_overwrite_does_not_fail_the_replacement(tmp_path: Path) -> None:
    durable.create(tmp_path / "key", bytes(1_000_000))
    with file_size_limit(65_536):
        durable.replace_and_erase(tmp_path / "key", b"new")
    assert (tmp_path / "key").read_bytes() == b"new"


def test_a_key_that_a_crash_left_is_overwritten(tmp_path: Path) -> None:
    with key_file(tmp_path / ".key.tmp") as left:
        durable.replace_and_erase(tmp_path / "key", b"new")
        assert left.read_bytes() == bytes(3)


def test_the_advice_on_erasing_works_as_printed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SUDO_USER", "ada")
    assert "`sudo shred -u /unlock.key`" in durable.advise_erasing("/unlock.key")
    monkeypatch.delenv("SUDO_USER")
    path = tmp_path / "ada's unlock.key"
    path.write_bytes(b"key")
    subprocess.run(["sh", "-c", durable.advise_erasing(path).split("`")[1]], check=True)
    assert names(tmp_path) == []
