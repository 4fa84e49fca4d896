"""Programs that watch their secret files see the current value after each of 500 changes."""

import pytest

from tests.harness.readers.changes import count_faults, find_misses
from tests.harness.readers.programs import CHOKIDAR_ALONE, STYLES

pytestmark = pytest.mark.needs_root


@pytest.mark.parametrize("styles", [STYLES, CHOKIDAR_ALONE], ids=["all", "chokidar"])
def test_every_kind_of_file_watcher_sees_the_latest_secret_value(styles, seed):
    assert count_faults(find_misses(mounts=28, rounds=18, seed=seed, styles=styles)) == {}
