"""Tests that setup refuses to let root's systemd units run code that other users can modify."""

import os
import tempfile
from pathlib import Path

import pytest

from strongroom.cluster.features.setup import machine
from strongroom.cluster.protocol.errors import Conflict

pytestmark = pytest.mark.needs_root

WEAKNESSES = {
    "another owner": lambda prefix: os.chown(prefix / "lib/module.py", 1500, 0),
    "a group's directory": lambda prefix: (prefix / "lib").chmod(0o775),
    "an open parent": lambda prefix: prefix.parent.chmod(0o757),
    "a link to an open place": lambda prefix: (prefix / "python").symlink_to("/tmp/python"),
}


@pytest.fixture
def prefix():
    # Not under /tmp, where everybody can write.
    with tempfile.TemporaryDirectory(prefix="sr-", dir="/srv") as directory:
        path = Path(directory, "prefix")
        path.mkdir(mode=0o755)
        (path / "lib").mkdir(mode=0o755)
        (path / "lib/module.py").touch(mode=0o644)
        (path / "lib64").symlink_to("lib")
        yield path


@pytest.mark.threat("T-190")
@pytest.mark.control("T-190", without="cluster/features/setup/machine.py::find_writable_by_others")
@pytest.mark.parametrize("weakness", WEAKNESSES)
def test_setup_refuses_program_files_that_another_user_can_modify(prefix, weakness, monkeypatch):
    machine.require_only_root_writes(prefix, with_content=True)
    WEAKNESSES[weakness](prefix)
    with pytest.raises(Conflict, match="users other than root"):
        machine.require_only_root_writes(prefix, with_content=True)

    monkeypatch.setattr(machine, "find_writable_by_others", lambda *_, **__: None)
    assert machine.require_only_root_writes(prefix, with_content=True) is None
