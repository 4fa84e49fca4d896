"""Deleted keys cannot be recovered from the raw bytes of an ext4 file system."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.cluster.client.context_files import Context, ContextFiles, Settings
from strongroom.cluster.features.docker_api import command as bundles
from strongroom.cluster.host import durable
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.seal.unlock import UnlockKey, create_seal_file, rewrite_seal_file
from tests.unit.seal.contents import CONTENTS

pytestmark = pytest.mark.needs_root


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """The mount point of a new ext4 file system, whose image file is `tmp_path/disk.img`."""
    image, mount_point = tmp_path / "disk.img", tmp_path / "disk"
    mount_point.mkdir()
    subprocess.run(["mkfs.ext4", "-q", image, "16M"], check=True)
    subprocess.run(["mount", "-o", "loop", image, mount_point], check=True)
    yield mount_point
    subprocess.run(["umount", "--lazy", mount_point], check=True)


def read_raw(disk: Path) -> bytes:
    return disk.with_suffix(".img").read_bytes()


def replace_seal_file(disk: Path) -> bytes:
    entropy, path = Entropy(), disk / "seal"
    seal_key = create_seal_file(path, UnlockKey.generate(entropy), CONTENTS, entropy)
    for_new_key = seal_key.for_keys([UnlockKey.generate(entropy).half], entropy)
    rewrite_seal_file(path, for_new_key, CONTENTS, entropy)
    return seal_key.start


def save_context(disk: Path) -> bytes:
    """Save an operator's CLI login, which includes a new private key, on `disk`.

    Return one line of the key's PEM text, so that a test can search the disk for it.
    """
    files = ContextFiles(Settings(disk, None))
    key_pem = files.pending_key("lab")
    files.save(Context("lab", "admin", "admin", "lab", (), "", (), 0, 0, key_pem))
    return key_pem.reveal().splitlines()[2]


def remove_context(disk: Path) -> bytes:
    old_key = save_context(disk)
    ContextFiles(Settings(disk, None)).remove("lab")
    return old_key


def remove_renewed_context(disk: Path) -> bytes:
    """Return the key that the context had last; the one that the renewal replaced can remain."""
    save_context(disk)
    return remove_context(disk)


@pytest.mark.threat("T-218")
@pytest.mark.control("T-218", without="cluster/host/durable.py::_overwrite_if_unused")
@pytest.mark.parametrize("delete", [replace_seal_file, remove_context, remove_renewed_context])
def test_a_deleted_key_is_not_on_the_raw_disk(disk, delete, monkeypatch):
    old_key = delete(disk)
    assert read_raw(disk).count(old_key) == 0
    (disk / "control").mkdir()
    monkeypatch.setattr(durable, "_overwrite_if_unused", lambda _deleted: None)
    old_key = delete(disk / "control")
    assert read_raw(disk).count(old_key) > 0


def test_repeated_export_leaves_no_copy_of_an_unchanged_key_in_free_blocks(disk):
    key = os.urandom(32)
    for _ in range(2):
        bundles._write_key(disk / "key.pem", key)
    assert read_raw(disk).count(key) == 1
