"""A program that reads a file during or after its erasure gets the whole value or nothing."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.agent.mounts import erasing
from strongroom.agent.mounts.file_sets import FileSet, write_set
from strongroom.agent.mounts.generations import SUPERSEDED_AGE_S
from strongroom.agent.mounts.mounts import File, ServiceMount
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.clusters.running import wait_until
from tests.harness.host.mounts import mount_filesystem, unmount_afterwards

pytestmark = [pytest.mark.needs_root, pytest.mark.threat("T-114")]

VALUE = b"correct horse"


@pytest.fixture(params=["kernel", "given"])
def mount(tmp_path: Path, request) -> Iterator[ServiceMount]:
    with unmount_afterwards(tmp_path / "mounts") as root:
        if request.param == "kernel":
            made = ServiceMount.create_kernel(root, "red", 61_001, 61_001, 262_144, 64)
        else:
            options = "size=256k,nr_inodes=64,mode=2750,gid=61001,nosuid,nodev,noexec,noswap"
            mount_filesystem(root / "red", "tmpfs", options)
            made = ServiceMount.given(root / "red", "red")
        publish(made, db=VALUE, kept=b"same")
        yield made
        made.close()


def publish(mount: ServiceMount, **values: bytes) -> None:
    files = [File(target, SecretBytes(value)) for target, value in values.items()]
    write_set(mount, FileSet(files, b""), complete=True)


def sweep(mount: ServiceMount) -> None:
    publish(mount, db=b"next", kept=b"same")
    mount.sweep(0.0)
    mount.sweep(SUPERSEDED_AGE_S)


def drop_at_once(mount: ServiceMount) -> None:
    publish(mount, kept=b"same")
    mount.drop_superseded()


def bind_file(mount: ServiceMount, target: str) -> Path:
    """Bind-mount the secret file named `target` at a new path, and return that path. Docker does
    the same when a container mounts one file of a volume with the `subpath` option.
    """
    place = mount.path.parent / f"{target}.key"
    place.touch()
    subprocess.run(["mount", "--bind", mount.path / target, place], check=True)
    return place


@pytest.mark.parametrize("erase", [sweep, drop_at_once, ServiceMount.clear, ServiceMount.revoke])
@pytest.mark.parametrize("is_open", [False, True])
def test_bind_mounted_or_open_file_is_empty_after_erasure(mount, erase, is_open):
    place = bind_file(mount, "db")
    assert place.read_bytes() == VALUE
    with (place if is_open else Path(os.devnull)).open("rb", buffering=0) as reader:
        erase(mount)
        assert reader.read() == b""
    assert place.read_bytes() == b""


@pytest.mark.parametrize("erase", [sweep, drop_at_once])
def test_unchanged_bind_mounted_file_keeps_its_content_when_old_files_are_erased(mount, erase):
    place = bind_file(mount, "kept")
    erase(mount)
    assert place.read_bytes() == b"same"


@pytest.mark.control("T-114", without="agent/mounts/erasing.py::_lock_out_readers")
def test_open_during_erasure_blocks_and_then_reads_empty_file(mount, monkeypatch):
    """The agent erases a secret file by overwriting it with random bytes and then truncating it. A
    program that opens the file between these steps must not read the random bytes as its secret.
    """
    assert read_while_overwritten(mount, bind_file(mount, "db"), monkeypatch) == b""
    publish(mount, other=VALUE)
    monkeypatch.setattr(erasing, "_lock_out_readers", lambda _fd: True)
    filler = read_while_overwritten(mount, bind_file(mount, "other"), monkeypatch)
    assert len(filler) == len(VALUE)


def read_while_overwritten(mount, place, monkeypatch):
    inode, overwrite, readers = place.stat().st_ino, erasing._overwrite, []

    def overwrite_and_read(fd: int, size: int) -> None:
        overwrite(fd, size)
        if os.fstat(fd).st_ino == inode:
            readers.append(reader := subprocess.Popen(["cat", place], stdout=subprocess.PIPE))
            locks = Path(f"/proc/self/fdinfo/{fd}")
            wait_until(lambda: reader.poll() is not None or "BREAKING" in locks.read_text(), "cat")

    with monkeypatch.context() as patched:
        patched.setattr(erasing, "_overwrite", overwrite_and_read)
        mount.clear()
    (reader,) = readers
    return reader.communicate(timeout=30)[0]


READER = """
import sys
seen = set()
print(flush=True)
while b"end" not in seen:
    try:
        with open(sys.argv[1], "rb", buffering=0) as file:
            seen.update((file.read(100), file.seek(0) or file.read(100)))
    except OSError:
        pass
print(sorted(seen - {b"", b"end", b"a" * 64, b"b" * 64}))
"""


def test_file_read_during_its_erasure_yields_the_whole_secret_or_nothing(mount):
    publish(mount, db=b"a" * 64)
    words = [sys.executable, "-I", "-c", READER, mount.path / "db"]
    with subprocess.Popen(words, stdout=subprocess.PIPE) as reader:
        try:
            reader.stdout.readline()
            for value in (b"b" * 64, b"a" * 64) * 150:
                publish(mount, db=value)
                mount.drop_superseded()
            publish(mount, db=b"end")
            assert reader.communicate(timeout=30)[0] == b"[]\n"
        finally:
            reader.kill()
