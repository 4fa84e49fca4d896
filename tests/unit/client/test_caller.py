"""Under `sudo -E`, the client saves its credential files in the invoking user's home with that
user's permissions, and not root's.
"""

import os
import pwd
import tempfile
from pathlib import Path

import pytest

from strongroom.cluster.client import context_files
from strongroom.cluster.client.context_files import Context, ContextFiles, Seen, Settings
from strongroom.cluster.protocol.secret_bytes import SecretBytes

pytestmark = pytest.mark.needs_root
CONTEXT = Context("work", "admin", "admin", "example", (), "", (), 0, 0, SecretBytes(b"key"))
UID = 54321


@pytest.fixture
def home(monkeypatch):
    with tempfile.TemporaryDirectory(prefix="sr-") as directory:
        os.chown(directory, UID, UID)
        accounts = {UID: pwd.struct_passwd(("ada", "x", UID, UID, "", directory, ""))}
        monkeypatch.setattr(pwd, "getpwuid", accounts.__getitem__)
        yield Path(directory)


@pytest.mark.parametrize("owner", [UID, 0])
def test_context_files_written_by_root_belong_to_the_directory_owner(home, owner):
    (home / ".config").mkdir()
    os.chown(home / ".config", owner, owner)
    files = ContextFiles(Settings(home / ".config/strongroom", None))
    files.save(CONTEXT)
    files.use("work")
    files.remember("work", Seen())
    with files.renewing("work"):
        files.pending_key("work")
    assert {path.stat().st_uid for path in home.rglob("*")} == {owner}


@pytest.mark.threat("T-190")
@pytest.mark.control("T-190", without="cluster/client/caller.py::find_home_owner")
def test_root_does_not_follow_a_symlink_out_of_a_users_home(home, tmp_path, monkeypatch):
    (home / "strongroom").symlink_to(tmp_path)
    files = ContextFiles(Settings(home / "strongroom", None))
    with pytest.raises(PermissionError):
        files.save(CONTEXT)
    assert not (tmp_path / "contexts").exists()
    monkeypatch.setattr(context_files, "find_home_owner", lambda _: None)
    files.save(CONTEXT)
    assert (tmp_path / "contexts/work.json").exists()
