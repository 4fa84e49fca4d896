"""A file's name gives no account more than the path through `..data` does."""

import os
import struct
import subprocess

import pytest

from strongroom.agent.mounts.generations import Generations
from strongroom.agent.mounts.mounts import File, ServiceMount
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.mounts import (
    MEMORY_ONLY,
    mount_filesystem,
    mounts_taken_away,
    reachable_directory,
)

pytestmark = [pytest.mark.needs_root, pytest.mark.threat("T-204")]

SERVICE, STRANGER, GUEST = 61_001, 61_002, 61_003
MODES = {"public": 0o444, "shared": 0o440, "writable": 0o442}


@pytest.fixture
def path():
    with reachable_directory() as parent, mounts_taken_away(parent / "mounts") as root:
        yield root / "red"


def files(value=b"1"):
    return [File(target, SecretBytes(value), mode=mode) for target, mode in MODES.items()]


def opened_by(account, directory):
    """Return the files that an account can open, for reading or for writing."""
    script = 'for name; do if (: <"$0/$name") || (: >>"$0/$name"); then echo "$name"; fi; done'
    argv = ["sh", "-c", script, directory, *MODES]
    done = subprocess.run(
        argv, user=account, group=account, extra_groups=(), capture_output=True, check=True
    )
    return set(done.stdout.decode().split())


def hard_links(path):
    return {target for target in MODES if not (path / target).is_symlink()}


def admit_by_acl(path):
    """Do `setfacl -m u:STRANGER:x`; the format is that of linux/posix_acl_xattr.h."""
    entries = ((0x01, 7, -1), (0x02, 1, STRANGER), (0x04, 5, -1), (0x10, 5, -1), (0x20, 0, -1))
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    os.setxattr(path, "system.posix_acl_access", acl)


OPENINGS = {"mode": lambda path: path.chmod(0o2751), "acl": admit_by_acl}


def given(path):
    mount_filesystem(path, "tmpfs", f"{MEMORY_ONLY},mode=2750,gid={SERVICE}")
    return ServiceMount.given(path, "red")


def test_volume_as_in_the_manual_has_only_hard_links(path):
    given(path).publish(files())
    assert hard_links(path) == set(MODES)
    assert (opened_by(SERVICE, path), opened_by(STRANGER, path)) == (set(MODES), set())


@pytest.mark.parametrize("opening", OPENINGS)
def test_volume_that_others_may_enter_gives_them_no_file_at_any_moment(path, opening, monkeypatch):
    mount, rename, opened = given(path), os.rename, set()
    OPENINGS[opening](path)

    def rename_and_try(*names, **directories):
        opened.update(opened_by(STRANGER, path))
        rename(*names, **directories)
        opened.update(opened_by(STRANGER, path))

    monkeypatch.setattr(os, "rename", rename_and_try)
    for update in (files(), [*files(b"2")[:1], *files()[1:]], files(b"3")):
        mount.publish(update, link_unchanged=True)
        assert (path / "public").read_bytes() == update[0].value.reveal()
    assert opened == set()
    assert opened_by(SERVICE, path) == set(MODES)
    assert hard_links(path) == {"shared"}


@pytest.mark.control("T-204", without="agent/mounts/generations.py::Generations")
def test_hard_link_is_no_way_past_the_mode_of_a_generation(path, monkeypatch):
    mount = given(path)
    OPENINGS["mode"](path)
    mount.publish(files())
    assert opened_by(STRANGER, path) == set()
    monkeypatch.setattr(Generations, "_find_guarded", lambda _self, _generation: set())
    mount.publish(files(b"2"))
    assert opened_by(STRANGER, path) == {"public", "writable"}


@pytest.mark.parametrize("opening", [*OPENINGS, "group"])
def test_starting_agent_closes_the_files_of_a_volume_that_was_opened(path, opening):
    given(path).publish(files())
    OPENINGS.get(opening, lambda path: os.chown(path, -1, STRANGER))(path)
    assert opened_by(STRANGER, path) == {"public", "writable"}, "the control"
    ServiceMount.given(path, "red")
    assert opened_by(STRANGER, path) == opened_by(STRANGER, path / "..data") == set()


def test_kernel_mount_that_closes_shows_others_no_new_value(path, monkeypatch):
    """A file of another owner opens the directory, until the service no longer has that file."""
    mount = ServiceMount.create_kernel(path.parent, "red", SERVICE, SERVICE, 262_144, 64)
    mount.publish([*files(), File("guest", SecretBytes(b"1"), GUEST, GUEST)])
    assert opened_by(STRANGER, path) == opened_by(STRANGER, path / "..data") == {"public"}
    assert hard_links(path) == set(MODES)
    fchmod, opened = os.fchmod, []

    def try_and_fchmod(fd, mode):
        if (path / "public").read_bytes() == b"2":
            opened.append(opened_by(STRANGER, path))
        fchmod(fd, mode)

    monkeypatch.setattr(os, "fchmod", try_and_fchmod)
    mount.publish(files(b"2"))
    assert opened == [set()]
    assert hard_links(path) == set(MODES)
