"""A page that held a value is overwritten before it is given back: kernels do not clear it by
default.

A pipe that splice(2) filled from the file refers to its very pages, so there the tests see what the
kernel gets back. Pages that nothing refers to cannot be looked at from here: there is no
/proc/kcore and no /dev/mem to look through, and where there is, root reads everything anyway.
"""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from strongroom.agent.mounts import erasing
from strongroom.agent.mounts.generations import SUPERSEDED_AGE_S
from strongroom.agent.mounts.mounts import File, ServiceMount
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.host.mounts import mounts_taken_away, reachable_directory

pytestmark = [pytest.mark.needs_root, pytest.mark.threat("T-18")]

CANARY = b"canary-7f3a"
VALUE = (b"x" * 2_000 + CANARY) * 5
"""Several pages."""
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
    with reachable_directory() as parent, mounts_taken_away(parent / "mounts") as directory:
        yield directory


def what_is_given_back(root: Path, drop: Drop) -> bytes:
    """Return what is in the pages of a value that was dropped while a pipe referred to them."""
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
def test_pages_of_a_value_are_overwritten(root: Path, drop: Drop) -> None:
    left = what_is_given_back(root, drop)
    assert len(left) == len(VALUE)
    assert CANARY not in left
    assert b"x" * 8 not in left
    assert bytes(8) not in left


@pytest.mark.parametrize("drop", DROPS)
def test_pages_keep_the_value_where_nothing_overwrites_it(
    root: Path, monkeypatch: pytest.MonkeyPatch, drop: Drop
) -> None:
    """The control: a file that is only emptied leaves its pages as they are."""
    monkeypatch.setattr(erasing, "_overwrite", lambda *_: None)
    assert CANARY in what_is_given_back(root, drop)
