"""The agent overwrites a value's memory pages before freeing them, as the kernel does not.

Freed pages cannot be inspected without /proc/kcore or /dev/mem. So the tests splice(2) the file
into a pipe, which keeps a reference to the same pages, and read the pipe after the file is gone.
"""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from strongroom.agent.mounts import erasing
from strongroom.agent.mounts.generations import SUPERSEDED_AGE_S
from strongroom.agent.mounts.mounts import File, ServiceMount
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.host.mounts import reachable_directory, unmount_afterwards

pytestmark = [pytest.mark.needs_root, pytest.mark.threat("T-18")]

CANARY = b"canary-7f3a"
VALUE = (b"x" * 2_000 + CANARY) * 5
"""A value that spans several memory pages."""
AT = 0.0

Drop = Callable[[ServiceMount], object]


def supersede_and_sweep(mount: ServiceMount) -> None:
    mount.publish([File("db", SecretBytes(b"new"), None, None)])
    mount.sweep(AT)
    mount.sweep(AT + SUPERSEDED_AGE_S)


def supersede_at_once(mount: ServiceMount) -> None:
    mount.publish([File("db", SecretBytes(b"new"), None, None)])
    mount.drop_superseded()


DROPS = [ServiceMount.revoke, ServiceMount.clear, supersede_and_sweep, supersede_at_once]


@pytest.fixture
def root() -> Iterator[Path]:
    with reachable_directory() as parent, unmount_afterwards(parent / "mounts") as directory:
        yield directory


def read_freed_pages(root: Path, drop: Drop) -> bytes:
    """Write a secret file to a tmpfs, remove it by calling `drop`, and return what is left in
    memory.

    A pipe keeps a reference to the file's memory pages, so they can be read after the removal.
    """
    mount = ServiceMount.create_kernel(root, "red", 61_001, 61_001, 1_048_576, 64)
    mount.publish([File("db", SecretBytes(VALUE), None, None)])
    pages, into = os.pipe()
    with os.fdopen(pages, "rb") as pipe:
        with (root / "red" / "db").open("rb") as reader, os.fdopen(into, "wb"):
            assert os.splice(reader.fileno(), into, len(VALUE)) == len(VALUE)
        drop(mount)
        left = pipe.read()
    mount.close()
    return left


@pytest.mark.parametrize("drop", DROPS)
def test_agent_overwrites_the_memory_pages_of_a_removed_secret_value(root: Path, drop: Drop):
    left = read_freed_pages(root, drop)
    assert len(left) == len(VALUE)
    assert CANARY not in left
    assert b"x" * 8 not in left
    assert bytes(8) not in left


@pytest.mark.parametrize("drop", DROPS)
def test_removed_secret_stays_in_freed_memory_if_agent_does_not_overwrite_it(
    root: Path, monkeypatch: pytest.MonkeyPatch, drop: Drop
) -> None:
    monkeypatch.setattr(erasing, "_overwrite", lambda *_: None)
    assert CANARY in read_freed_pages(root, drop)
