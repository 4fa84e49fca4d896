"""Tests which users can open a service's secret files, directly or via the `..data` symlink."""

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
    reachable_directory,
    unmount_afterwards,
)

pytestmark = [pytest.mark.needs_root, pytest.mark.threat("T-204")]

SERVICE, OUTSIDER, GUEST = 61_001, 61_002, 61_003
MODES = {"public": 0o444, "shared": 0o440, "writable": 0o442}


@pytest.fixture
def path():
    with reachable_directory() as parent, unmount_afterwards(parent / "mounts") as root:
        yield root / "red"


def build_files(value=b"1"):
    return [File(target, SecretBytes(value), mode=mode) for target, mode in MODES.items()]


def list_openable(account, directory):
    """Return the names of the test files in `directory` that the user with the uid `account` can
    open for reading or for writing.
    """
    script = 'for name; do if (: <"$0/$name") || (: >>"$0/$name"); then echo "$name"; fi; done'
    argv = ["sh", "-c", script, directory, *MODES]
    done = subprocess.run(
        argv, user=account, group=account, extra_groups=(), capture_output=True, check=True
    )
    return set(done.stdout.decode().split())


def list_hard_links(path):
    return {target for target in MODES if not (path / target).is_symlink()}


def admit_by_acl(path):
    """Set a POSIX ACL that lets the test user `OUTSIDER` enter the directory `path`. The ACL's
    binary format is defined in linux/posix_acl_xattr.h.
    """
    entries = ((0x01, 7, -1), (0x02, 1, OUTSIDER), (0x04, 5, -1), (0x10, 5, -1), (0x20, 0, -1))
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    os.setxattr(path, "system.posix_acl_access", acl)


OPENINGS = {"mode": lambda path: path.chmod(0o2751), "acl": admit_by_acl}


def create_given_mount(path):
    mount_filesystem(path, "tmpfs", f"{MEMORY_ONLY},mode=2750,gid={SERVICE}")
    return ServiceMount.given(path, "red")


def test_files_are_published_as_hard_links_in_a_volume_with_the_recommended_mount_options(path):
    create_given_mount(path).publish(build_files())
    assert list_hard_links(path) == set(MODES)
    assert list_openable(SERVICE, path) == set(MODES)
    assert list_openable(OUTSIDER, path) == set()


@pytest.mark.parametrize("opening", OPENINGS)
def test_unrelated_user_cannot_open_secret_files_even_in_a_volume_with_loose_permissions(
    path, opening, monkeypatch
):
    mount, rename, opened = create_given_mount(path), os.rename, set()
    OPENINGS[opening](path)

    def rename_and_try(*names, **directories):
        opened.update(list_openable(OUTSIDER, path))
        rename(*names, **directories)
        opened.update(list_openable(OUTSIDER, path))

    monkeypatch.setattr(os, "rename", rename_and_try)
    for update in (build_files(), [*build_files(b"2")[:1], *build_files()[1:]], build_files(b"3")):
        mount.publish(update, link_unchanged=True)
        assert (path / "public").read_bytes() == update[0].value.reveal()
    assert opened == set()
    assert list_openable(SERVICE, path) == set(MODES)
    assert list_hard_links(path) == {"shared"}


@pytest.mark.control("T-204", without="agent/mounts/generations.py::Generations")
def test_hard_link_to_a_secret_file_does_not_bypass_directory_permissions(path, monkeypatch):
    mount = create_given_mount(path)
    OPENINGS["mode"](path)
    mount.publish(build_files())
    assert list_openable(OUTSIDER, path) == set()
    monkeypatch.setattr(Generations, "_find_guarded", lambda _self, _generation: set())
    mount.publish(build_files(b"2"))
    assert list_openable(OUTSIDER, path) == {"public", "writable"}


@pytest.mark.parametrize("opening", [*OPENINGS, "group"])
def test_agent_startup_makes_files_private_again_if_volume_permissions_were_loosened(path, opening):
    create_given_mount(path).publish(build_files())
    OPENINGS.get(opening, lambda path: os.chown(path, -1, OUTSIDER))(path)
    assert list_openable(OUTSIDER, path) == {"public", "writable"}, "the control"
    ServiceMount.given(path, "red")
    assert list_openable(OUTSIDER, path) == list_openable(OUTSIDER, path / "..data") == set()


def create_kernel_mount(path):
    return ServiceMount.create_kernel(path.parent, "red", SERVICE, SERVICE, 262_144, 64)


def build_guest_file(uid=None, gid=None):
    return File("guest", SecretBytes(b"1"), uid, gid)


def refuse_acls(*_):
    raise OSError(errno.EOPNOTSUPP, "as a kernel without CONFIG_TMPFS_POSIX_ACL")


@pytest.mark.parametrize("owner", [{"uid": GUEST}, {"gid": GUEST}])
@pytest.mark.threat("T-209")
def test_custom_file_owner_can_enter_mount_only_while_it_owns_a_file(path, owner):
    mount = create_kernel_mount(path)
    mount.publish([*build_files(), build_guest_file(**owner)])
    for place in (path, path / "..data"):
        assert list_openable(GUEST, place) == {"public"}
        assert list_openable(OUTSIDER, place) == set()
        assert list_openable(SERVICE, place) == set(MODES)
    assert list_hard_links(path) == set(MODES)
    mount.publish(build_files())
    assert list_openable(GUEST, path) == list_openable(GUEST, path / "..1") == set()


def test_owning_a_secret_file_does_not_cost_a_group_member_the_right_to_list_the_directory(path):
    create_kernel_mount(path).publish([build_guest_file(GUEST)])
    assert subprocess.check_output(["ls", path], user=GUEST, group=SERVICE) == b"guest\n"


@pytest.mark.parametrize("has_acls", [True, False])
def test_old_and_new_owner_of_a_file_can_each_read_only_their_own_version(
    path, monkeypatch, has_acls
):
    if not has_acls:
        monkeypatch.setattr(os, "setxattr", refuse_acls)
    mount, rename, seen = create_kernel_mount(path), os.rename, set()
    mount.publish([*build_files(), build_guest_file(GUEST)])

    def look():
        value = (path / "public").read_bytes()
        seen.update(
            (account, value) for account in (GUEST, OUTSIDER) if list_openable(account, path)
        )

    def rename_and_look(*names, **directories):
        rename(*names, **directories)
        look()

    look()
    monkeypatch.setattr(os, "rename", rename_and_look)
    mount.publish([*build_files(b"2"), build_guest_file(OUTSIDER if has_acls else None)])
    look()
    assert seen == {(GUEST, b"1"), (OUTSIDER, b"2" if has_acls else b"1")}
    assert list_hard_links(path) == set(MODES)


def test_restarted_agent_restricts_a_world_accessible_mount_once_acls_are_available(
    path, monkeypatch
):
    """A secret file may belong to a user other than its service's. Without ACL support, the agent
    can give that user access only by letting everyone enter the mount; releases up to 0.6.0 did so
    even with ACL support. A restarted agent that can use ACLs must lock the unrelated users out
    again.
    """
    with monkeypatch.context() as patched, capture_logs() as logs:
        patched.setattr(os, "setxattr", refuse_acls)
        mount = create_kernel_mount(path)
        mount.publish(build_files())
        for value in (b"1", b"2"):
            mount.publish([*build_files(value), build_guest_file(GUEST)])
        assert mount.warning() == "", "that would change the exit code of `status`"
    assert [line["event"] for line in logs].count("mount.open_to_all") == 2
    places = (path, path / "..2", path / "..3")
    assert [list_openable(OUTSIDER, place) for place in places] == 3 * [{"public"}]
    assert list_hard_links(path) == set(MODES)
    ServiceMount.adopt(path.parent, "red")
    assert [list_openable(OUTSIDER, place) for place in places] == 3 * [set()]
    assert [list_openable(GUEST, place) for place in places] == 3 * [{"public"}]
    assert {place.stat().st_mode & 0o777 for place in places} == {0o750}


@pytest.mark.control("T-209", without="agent/mounts/access.py::admit_owners")
def test_giving_a_file_a_custom_owner_does_not_let_other_users_enter_the_mount(path, monkeypatch):
    """A secret file may belong to a user other than its service's, who must then be able to enter
    the mount. The agent adds an ACL entry for that one user, because loosening the directory's mode
    would let every user in.
    """
    mount = create_kernel_mount(path)
    mount.publish([*build_files(), build_guest_file(GUEST)])
    assert list_openable(GUEST, path) == {"public"}
    assert list_openable(OUTSIDER, path) == set()
    monkeypatch.setattr(access, "admit_owners", lambda fd, _: os.fchmod(fd, access.OPEN_MODE))
    mount.publish([*build_files(b"2"), build_guest_file(GUEST)])
    assert list_openable(OUTSIDER, path) == {"public"}


def test_file_owner_loses_access_to_mount_when_its_file_is_erased(path):
    mount = create_kernel_mount(path)
    mount.publish([*build_files(), File("g", SecretBytes(b"1"), GUEST)])
    assert list_openable(GUEST, path) == {"public"}
    mount.generations.reduce_in_place(MODES, complete=True)
    assert list_openable(GUEST, path) == set()


def test_failed_acl_write_does_not_open_a_mount_to_other_users(path, monkeypatch):
    """If an I/O error prevents writing the ACL for a secret file's new owner, the update must fail
    instead of opening the directory to everyone. Updates that change no owner need no new ACL, and
    still succeed.
    """

    def fail(*_):
        raise OSError(errno.EIO, "failed")

    mount = create_kernel_mount(path)
    mount.publish(build_files())
    monkeypatch.setattr(os, "setxattr", fail)
    mount.publish(build_files(b"2"))
    with pytest.raises(OSError, match="failed"):
        mount.publish([*build_files(), build_guest_file(GUEST)])
    assert list_openable(OUTSIDER, path) == set()


def test_world_readable_volume_keeps_its_mode(tmp_path):
    tmp_path.chmod(0o755)
    with linux.opened(tmp_path, os.O_RDONLY) as directory:
        access.admit_owners(directory, (SERVICE, SERVICE))
    assert tmp_path.stat().st_mode & 0o777 == 0o755


def read_at_every_step(account, file, monkeypatch):
    """Patch `os.rename` and `os.setxattr` so that the user with the uid `account` tries to read
    `file` after every call. Return the list that collects the contents read; a failed read adds
    empty bytes.
    """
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
def test_changing_the_owner_and_value_of_a_file_never_shows_a_value_to_the_wrong_owner(
    path, monkeypatch, before, after, readable
):
    mount = create_kernel_mount(path)
    mount.publish([File("public", SecretBytes(b"old"), **before, mode=0o444)])
    seen = read_at_every_step(GUEST, path / "public", monkeypatch)
    mount.publish([File("public", SecretBytes(b"new"), **after, mode=0o444)])
    assert set(seen) == readable
    assert not (path / "public").is_symlink()


@pytest.mark.parametrize("owner", [{"uid": GUEST}, {"gid": GUEST}])
def test_new_owner_of_a_secret_file_can_read_it_as_soon_as_the_update_is_visible(
    path, monkeypatch, owner
):
    """The agent publishes new secret files by switching the `..data` symlink, and a watching
    program reads them at once. If a file's new owner were given access only after the switch, that
    read would fail.
    """
    mount = create_kernel_mount(path)
    mount.publish([File("public", SecretBytes(b"old"), mode=0o444)])
    of_root = read_at_every_step(0, path / "..data/public", monkeypatch)
    of_guest = read_at_every_step(GUEST, path / "..data/public", monkeypatch)
    mount.publish([File("public", SecretBytes(b"new"), **owner, mode=0o444)])
    assert set(zip(of_root, of_guest, strict=True)) == {(b"old", b""), (b"new", b"new")}


def test_new_file_owner_gets_no_access_if_the_file_update_fails(path, monkeypatch):
    mount, rename = create_kernel_mount(path), os.rename
    mount.publish(build_files())

    def fail_to_switch(source, name, **directories):
        if name == "..data":
            raise OSError(errno.EIO, "failed")
        rename(source, name, **directories)

    monkeypatch.setattr(os, "rename", fail_to_switch)
    seen = read_at_every_step(GUEST, path / "public", monkeypatch)
    with pytest.raises(OSError, match="failed"):
        mount.publish([*build_files(b"2"), build_guest_file(GUEST)])
    assert set(seen) == {b""}
    assert list_openable(GUEST, path) == set()


def test_restarted_agent_never_exposes_a_secret_while_repairing_a_world_accessible_mount(
    path, monkeypatch
):
    mount = create_kernel_mount(path)
    mount.publish([File("public", SecretBytes(b"1"), GUEST, mode=0o444)])
    mount.files.chmod(access.OPEN_MODE)
    (mount.files / "public").unlink()
    (mount.files / "public").symlink_to("..data/public")
    seen = read_at_every_step(OUTSIDER, path / "public", monkeypatch)
    mount.generations.adopt()
    assert set(seen) == {b""}
