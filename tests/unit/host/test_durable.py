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
def limit_file_size(size: int) -> Iterator[None]:
    """Let the kernel refuse writes beyond `size` bytes, as a full disk does."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def list_names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def test_create_writes_private_file_and_leaves_no_temporary_file(tmp_path: Path) -> None:
    path = tmp_path / "seal"
    durable.create(path, b"one")
    assert path.read_bytes() == b"one"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert path.stat().st_nlink == 1
    assert list_names(tmp_path) == ["seal"]


def test_create_refuses_to_overwrite_existing_file(tmp_path: Path) -> None:
    path = tmp_path / "seal"
    path.write_bytes(b"old")
    with pytest.raises(AlreadyExists):
        durable.create(path, b"new")
    assert path.read_bytes() == b"old"
    assert list_names(tmp_path) == ["seal"]


def test_replacing_a_file_creates_a_new_one_with_mode_0600(tmp_path: Path) -> None:
    path = tmp_path / "seal"
    path.write_bytes(b"old")
    path.chmod(0o644)
    with path.open("rb") as reader:
        durable.replace(path, b"new")
        assert reader.read() == b"old"
    assert path.read_bytes() == b"new"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert list_names(tmp_path) == ["seal"]


def test_temporary_file_left_by_crash_does_not_block_writes(tmp_path: Path) -> None:
    path = tmp_path / "seal"
    (tmp_path / ".seal.tmp").write_bytes(b"half")
    durable.create(path, b"one")
    (tmp_path / ".seal.tmp").hardlink_to(path)
    durable.replace(path, b"two")
    assert path.read_bytes() == b"two"
    assert list_names(tmp_path) == ["seal"]


def test_replacing_a_file_does_not_follow_a_symlink_planted_as_the_temporary_file(tmp_path: Path):
    victim = tmp_path / "victim"
    victim.write_bytes(b"precious")
    (tmp_path / ".seal.tmp").symlink_to(victim)
    durable.replace(tmp_path / "seal", b"new")
    assert victim.read_bytes() == b"precious"
    assert not (tmp_path / "seal").is_symlink()


def test_failed_write_leaves_old_file_intact(tmp_path: Path) -> None:
    path = tmp_path / "seal"
    durable.create(path, b"old")
    with limit_file_size(65_536), pytest.raises(OSError, match="File too large"):
        durable.replace(path, bytes(1_000_000))
    assert path.read_bytes() == b"old"
    assert list_names(tmp_path) == ["seal"]


def test_read_returns_none_for_missing_file(tmp_path: Path) -> None:
    assert durable.read(tmp_path / "seal") is None


def test_file_lock_is_held_until_its_file_is_closed(tmp_path: Path) -> None:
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
def create_key_file(path: Path) -> Iterator[Path]:
    """Create a key file, and yield a /proc path that can still read the file after its removal."""
    durable.create(path, b"key")
    descriptor = os.open(path, os.O_PATH)
    try:
        yield Path(f"/proc/self/fd/{descriptor}")
    finally:
        os.close(descriptor)


@each_erasure
@pytest.mark.parametrize("mode", [0o600, 0o400])
def test_erasing_a_key_file_overwrites_its_content(tmp_path: Path, erase: Erase, mode: int) -> None:
    with create_key_file(tmp_path / "key") as old:
        old.chmod(mode)
        erase(tmp_path / "key")
        assert old.read_bytes() == bytes(3)


@each_erasure
@pytest.mark.parametrize("link", [Path.symlink_to, Path.hardlink_to])
def test_erasing_symlink_or_hard_link_leaves_target_intact(
    tmp_path: Path, erase: Erase, link: Callable[[Path, Path], None]
) -> None:
    with create_key_file(tmp_path / "key") as old:
        link(tmp_path / "link", tmp_path / "key")
        erase(tmp_path / "link")
        assert old.read_bytes() == b"key"
    assert durable.read(tmp_path / "link") != b"key"


@each_erasure
def test_erase_does_not_overwrite_file_that_is_open_for_reading(tmp_path: Path, erase: Erase):
    with create_key_file(tmp_path / "key") as old, old.open("rb") as reader:
        erase(tmp_path / "key")
        assert reader.read() == b"key"


@each_erasure
def test_deleted_key_file_is_not_zeroed_if_the_deletion_cannot_be_flushed_to_disk(
    tmp_path: Path, erase: Erase, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_for_directories(descriptor: int) -> None:
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError("the disk failed")

    with create_key_file(tmp_path / "key") as old:
        monkeypatch.setattr(os, "fsync", fail_for_directories)
        with pytest.raises(OSError, match="the disk failed"):
            erase(tmp_path / "key")
        assert old.read_bytes() == b"key"


def test_replacing_a_key_file_succeeds_even_if_the_old_content_cannot_be_zeroed(tmp_path: Path):
    durable.create(tmp_path / "key", bytes(1_000_000))
    with limit_file_size(65_536):
        durable.replace_and_erase(tmp_path / "key", b"new")
    assert (tmp_path / "key").read_bytes() == b"new"


def test_temporary_key_file_left_by_crash_is_zeroed(tmp_path: Path) -> None:
    with create_key_file(tmp_path / ".key.tmp") as left:
        durable.replace_and_erase(tmp_path / "key", b"new")
        assert left.read_bytes() == bytes(3)


def test_suggested_shred_command_works_as_printed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SUDO_USER", "ada")
    assert "`sudo shred -u /unlock.key`" in durable.advise_erasing("/unlock.key")
    monkeypatch.delenv("SUDO_USER")
    path = tmp_path / "ada's unlock.key"
    path.write_bytes(b"key")
    subprocess.run(["sh", "-c", durable.advise_erasing(path).split("`")[1]], check=True)
    assert list_names(tmp_path) == []
