"""Programs that watch their secret files end up with the current value after rotations.

`tests/systems/applications/test_readers.py` does the same with all readers and 500 changes.
"""

import pytest

from tests.harness.readers.changes import count_faults, find_misses
from tests.harness.readers.programs import CHOKIDAR_ALONE

pytestmark = pytest.mark.needs_root

SELECTED = (
    "inotify file all watch-first",
    "inotify file all watch-first ..data",
    "inotify file all slow",
    "inotify file modify read-first",
    "inotify file close_write slow",
    "inotify file delete_self read-first",
    "inotify directory all watch-first",
    "inotify directory moved_to slow",
    "inotify directory moved_to slow ..data",
    "inotify name moved_to watch-first",
    "inotify name all slow",
    "inotify ..data moved_to watch-first",
    "inotify ..data moved_to slow ..data",
    "fs.watch file slow",
    "fs.watch name",
    "chokidar6 directory",
    "watchfiles file",
    "watchfiles name",
    "php",
)


@pytest.mark.parametrize(
    ("styles", "mounts"), [(SELECTED, 7), (CHOKIDAR_ALONE, 42)], ids=["selected", "chokidar"]
)
def test_every_file_watcher_sees_latest_value_after_rotations(styles, mounts, seed):
    assert count_faults(find_misses(mounts, rounds=2, seed=seed, styles=styles)) == {}
