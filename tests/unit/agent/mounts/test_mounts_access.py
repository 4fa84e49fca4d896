"""Which accounts the kernel lets open a mount's files, by name and through `..data`."""

import errno
import os
import struct
import subprocess
from functools import partial

import pytest
from structlog.testing import capture_logs

from strongroom.agent.host import linux
from strongroom.agent.mounts import access
from strongroom.agent.mounts.generations import Generations
from strongroom.agent.mounts.mounts import File, ServiceMount
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.host.mounts import (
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
    assert opened_by(SERVICE, path) == set(MODES)
    assert opened_by(STRANGER, path) == set()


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


def kernel(path):
    return ServiceMount.create_kernel(path.parent, "red", SERVICE, SERVICE, 262_144, 64)


def owned_by(uid=None, gid=None):
    return File("guest", SecretBytes(b"1"), uid, gid)


def refuse_acls(*_):
    raise OSError(errno.EOPNOTSUPP, "as a kernel without CONFIG_TMPFS_POSIX_ACL")


@pytest.mark.parametrize("owner", [{"uid": GUEST}, {"gid": GUEST}])
@pytest.mark.threat("T-209")
def test_owner_of_a_file_is_admitted_while_it_is_named_and_nobody_else(path, owner):
    mount = kernel(path)
    mount.publish([*files(), owned_by(**owner)])
    for place in (path, path / "..data"):
        assert opened_by(GUEST, place) == {"public"}
        assert opened_by(STRANGER, place) == set()
        assert opened_by(SERVICE, place) == set(MODES)
    assert hard_links(path) == set(MODES)
    mount.publish(files())
    assert opened_by(GUEST, path) == opened_by(GUEST, path / "..1") == set()


def test_owner_that_is_in_the_group_of_the_service_can_still_list_its_files(path):
    kernel(path).publish([owned_by(GUEST)])
    assert subprocess.check_output(["ls", path], user=GUEST, group=SERVICE) == b"guest\n"


@pytest.mark.parametrize("has_acls", [True, False])
def test_change_of_owner_shows_each_owner_only_its_own_set(path, monkeypatch, has_acls):
    if not has_acls:
        monkeypatch.setattr(os, "setxattr", refuse_acls)
    mount, rename, seen = kernel(path), os.rename, set()
    mount.publish([*files(), owned_by(GUEST)])

    def look():
        value = (path / "public").read_bytes()
        seen.update((account, value) for account in (GUEST, STRANGER) if opened_by(account, path))

    def rename_and_look(*names, **directories):
        rename(*names, **directories)
        look()

    look()
    monkeypatch.setattr(os, "rename", rename_and_look)
    mount.publish([*files(b"2"), owned_by(STRANGER if has_acls else None)])
    look()
    assert seen == {(GUEST, b"1"), (STRANGER, b"2" if has_acls else b"1")}
    assert hard_links(path) == set(MODES)


def test_mount_is_open_with_a_warning_without_acls_and_an_agent_with_them_closes_it(
    path, monkeypatch
):
    """Agents up to 0.6.0 leave the same open directories."""
    with monkeypatch.context() as patched, capture_logs() as logs:
        patched.setattr(os, "setxattr", refuse_acls)
        mount = kernel(path)
        mount.publish(files())
        for value in (b"1", b"2"):
            mount.publish([*files(value), owned_by(GUEST)])
        assert mount.warning() == "", "that would change the exit code of `status`"
    assert [line["event"] for line in logs].count("mount.open_to_all") == 2
    places = (path, path / "..2", path / "..3")
    assert [opened_by(STRANGER, place) for place in places] == 3 * [{"public"}]
    assert hard_links(path) == set(MODES)
    ServiceMount.adopt(path.parent, "red")
    assert [opened_by(STRANGER, place) for place in places] == 3 * [set()]
    assert [opened_by(GUEST, place) for place in places] == 3 * [{"public"}]
    assert {place.stat().st_mode & 0o777 for place in places} == {0o750}


@pytest.mark.control("T-209", without="agent/mounts/access.py::admit_owners")
def test_named_owner_opens_the_mount_to_no_stranger(path, monkeypatch):
    """Without the ACL, only a mode can let the owner in."""
    mount = kernel(path)
    mount.publish([*files(), owned_by(GUEST)])
    assert opened_by(GUEST, path) == {"public"}
    assert opened_by(STRANGER, path) == set()
    monkeypatch.setattr(access, "admit_owners", lambda fd, _: os.fchmod(fd, access.OPEN_MODE))
    mount.publish([*files(b"2"), owned_by(GUEST)])
    assert opened_by(STRANGER, path) == {"public"}


def test_owner_is_shut_out_when_its_file_is_erased_in_place(path):
    mount = kernel(path)
    mount.publish([*files(), File("g", SecretBytes(b"1"), GUEST)])
    assert opened_by(GUEST, path) == {"public"}
    mount.generations.reduce_in_place(MODES, complete=True)
    assert opened_by(GUEST, path) == set()


def test_acl_is_written_only_for_a_change_and_its_failure_opens_nothing(path, monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, "failed")

    mount = kernel(path)
    mount.publish(files())
    monkeypatch.setattr(os, "setxattr", fail)
    mount.publish(files(b"2"))
    with pytest.raises(OSError, match="failed"):
        mount.publish([*files(), owned_by(GUEST)])
    assert opened_by(STRANGER, path) == set()


def test_volume_for_unknown_users_keeps_its_mode(tmp_path):
    tmp_path.chmod(0o755)
    with linux.opened(tmp_path, os.O_RDONLY) as directory:
        access.admit_owners(directory, (SERVICE, SERVICE))
    assert tmp_path.stat().st_mode & 0o777 == 0o755


def read_at_every_step(account, file, monkeypatch):
    """Return a list that gets what an account reads after each rename and each change of an ACL."""
    seen = []

    def call_and_read(call, *arguments, **directories):
        call(*arguments, **directories)
        as_account = {"user": account, "group": account, "extra_groups": ()}
        done = subprocess.run(["cat", file], **as_account, capture_output=True, check=False)
        seen.append(done.stdout)

    for name in ("rename", "setxattr"):
        monkeypatch.setattr(os, name, partial(call_and_read, getattr(os, name)))
    return seen


@pytest.mark.parametrize(
    ("before", "after", "readable"),
    [
        ({"uid": GUEST}, {"gid": GUEST}, {b"old", b"new"}),
        ({"gid": GUEST}, {"uid": GUEST}, {b"old", b"new"}),
        ({"uid": GUEST}, {}, {b"old", b""}),
        ({}, {"uid": GUEST}, {b"", b"new"}),
    ],
    ids=["user-to-group", "group-to-user", "removed", "added"],
)
def test_account_reads_exactly_the_sets_that_name_it_at_every_step(
    path, monkeypatch, before, after, readable
):
    mount = kernel(path)
    mount.publish([File("public", SecretBytes(b"old"), **before, mode=0o444)])
    seen = read_at_every_step(GUEST, path / "public", monkeypatch)
    mount.publish([File("public", SecretBytes(b"new"), **after, mode=0o444)])
    assert set(seen) == readable
    assert not (path / "public").is_symlink()


@pytest.mark.parametrize("owner", [{"uid": GUEST}, {"gid": GUEST}])
def test_new_owner_reads_its_set_from_the_moment_of_the_switch(path, monkeypatch, owner):
    """A program that watches `..data` reads its file as soon as that link changes."""
    mount = kernel(path)
    mount.publish([File("public", SecretBytes(b"old"), mode=0o444)])
    of_root = read_at_every_step(0, path / "..data/public", monkeypatch)
    of_guest = read_at_every_step(GUEST, path / "..data/public", monkeypatch)
    mount.publish([File("public", SecretBytes(b"new"), **owner, mode=0o444)])
    assert set(zip(of_root, of_guest, strict=True)) == {(b"old", b""), (b"new", b"new")}


def test_new_owner_is_shut_out_again_if_the_switch_fails(path, monkeypatch):
    mount, rename = kernel(path), os.rename
    mount.publish(files())

    def fail_to_switch(source, name, **directories):
        if name == "..data":
            raise OSError(errno.EIO, "failed")
        rename(source, name, **directories)

    monkeypatch.setattr(os, "rename", fail_to_switch)
    seen = read_at_every_step(GUEST, path / "public", monkeypatch)
    with pytest.raises(OSError, match="failed"):
        mount.publish([*files(b"2"), owned_by(GUEST)])
    assert set(seen) == {b""}
    assert opened_by(GUEST, path) == set()


def test_directory_that_was_left_open_is_closed_before_a_hard_link_is_made(path, monkeypatch):
    mount = kernel(path)
    mount.publish([File("public", SecretBytes(b"1"), GUEST, mode=0o444)])
    mount.files.chmod(access.OPEN_MODE)
    (mount.files / "public").unlink()
    (mount.files / "public").symlink_to("..data/public")
    seen = read_at_every_step(STRANGER, path / "public", monkeypatch)
    mount.generations.adopt()
    assert set(seen) == {b""}
