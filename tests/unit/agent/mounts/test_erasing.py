"""`Eraser` retries emptying a secret file that an fcntl lease blocks, and never empties an
unrelated file.
"""

import os
from pathlib import Path

import pytest

from strongroom.agent.host import linux
from strongroom.agent.mounts.erasing import Eraser
from tests.harness.host.mounts import file_lease, release_lease

pytestmark = pytest.mark.needs_root


def erase(path):
    eraser = Eraser()
    with linux.opened(path.parent, os.O_RDONLY) as directory:
        eraser.erase(directory, path.name)
    assert not os.path.lexists(path)
    return eraser


@pytest.mark.parametrize("is_released", [False, True])
def test_postponed_erasure_of_a_locked_file_is_tried_a_last_time_on_shutdown(tmp_path, is_released):
    (tmp_path / "db").write_bytes(b"value")
    with file_lease(tmp_path / "db") as reader:
        first, heir = erase(tmp_path / "db"), Eraser()
        heir.take_over(first)
        (descriptor,) = heir.busy
        if is_released:
            release_lease(reader)
        heir.close()
        assert first.busy == heir.busy == []
        assert not Path(f"/proc/self/fd/{descriptor}").is_symlink()
        assert reader.read() == (b"" if is_released else b"value")


@pytest.mark.parametrize("create", [os.symlink, os.link])
def test_erasing_a_symlink_or_hard_link_leaves_the_linked_file_intact(tmp_path, create):
    (tmp_path / "other").write_bytes(b"value")
    create(tmp_path / "other", tmp_path / "db")
    erase(tmp_path / "db")
    assert (tmp_path / "other").read_bytes() == b"value"
