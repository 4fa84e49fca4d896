"""Tests that setup, run as root, writes a user's context file with that user's permissions."""

import os
import pwd
import tempfile
from contextlib import nullcontext
from pathlib import Path

import pytest

from strongroom.cluster.client.context_files import Context, ContextFiles, Settings
from strongroom.cluster.features.setup import caller
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.secret_bytes import SecretBytes

CONTEXT = Context("default", "admin", "admin", "example", (), "", (), 0, 0, SecretBytes(b"key"))


@pytest.mark.needs_root
@pytest.mark.threat("T-190")
@pytest.mark.control("T-190", without="cluster/client/caller.py::acting_as")
def test_setup_does_not_save_user_credentials_through_a_symlink_to_a_root_owned_directory(
    monkeypatch,
):
    user = pwd.getpwnam("nobody")
    with tempfile.TemporaryDirectory(prefix="sr-") as directory:
        os.chown(directory, user.pw_uid, user.pw_gid)
        of_root, link = Path(directory, "of-root"), Path(directory, "strongroom")
        of_root.mkdir(mode=0o755)
        link.symlink_to(of_root)
        files = ContextFiles(Settings(link, None))
        with pytest.raises(Conflict, match="nobody cannot write"):
            caller.save_context(user, files, CONTEXT)
        assert not list(of_root.iterdir())

        monkeypatch.setattr(caller, "acting_as", nullcontext)
        caller.save_context(user, files, CONTEXT)
        assert (of_root / "contexts/default.json").exists()
