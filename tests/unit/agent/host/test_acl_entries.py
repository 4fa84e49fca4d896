"""Tests that the kernel enforces the POSIX ACLs that the agent writes."""

import errno
import os
import subprocess

import pytest

from strongroom.agent.host import acl, linux

pytestmark = pytest.mark.needs_root


@pytest.fixture
def directory(tmp_path, request):
    subprocess.run(
        ["mount", "-t", getattr(request, "param", "tmpfs"), "none", tmp_path], check=True
    )
    with linux.opened(tmp_path, os.O_RDONLY) as descriptor:
        yield descriptor
    linux.unmount(str(tmp_path), linux.MNT_DETACH)


def test_acl_lets_only_the_listed_user_and_group_read_a_directory(directory, tmp_path):
    def can_list(uid, gid):
        ids = {"user": uid, "group": gid, "extra_groups": []}
        return subprocess.call(["/bin/ls"], cwd=tmp_path, **ids) == 0

    named = {(acl.GROUP, 61_002): 0o5, (acl.USER, 61_001): 0o5, (acl.MASK, acl.NO_ID): 0o5}
    acl.store(directory, acl.from_mode(0o700) | named)
    assert acl.load(directory) == acl.from_mode(0o700) | named
    assert can_list(61_001, 61_001)
    assert can_list(61_002, 61_002)
    assert not can_list(61_002, 61_001)
    acl.store(directory, acl.from_mode(0o751))
    assert os.fstat(directory).st_mode & 0o777 == 0o751
    assert not can_list(61_001, 61_002)


@pytest.mark.parametrize("directory", ["tmpfs", "ramfs"], indirect=True)
def test_acl_entries_are_derived_from_the_file_mode_if_the_file_has_no_acl(directory):
    os.fchmod(directory, 0o751)
    assert acl.load(directory) == acl.from_mode(0o751)


def test_unreadable_acl_raises_error(tmp_path):
    with (
        linux.opened(tmp_path, os.O_PATH) as unreadable,
        pytest.raises(OSError, match=os.strerror(errno.EBADF)),
    ):
        acl.load(unreadable)
