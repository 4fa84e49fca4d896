"""Replays the transcripts that the gate leaves out on managers that lose responses, or that lag."""

import pytest

from tests.harness.transcripts.three_managers import REST, LaggingShell, LosingShell, judge


@pytest.mark.parametrize("trouble", [LosingShell, LaggingShell])
@pytest.mark.parametrize("path", REST, ids=lambda path: path.stem)
def test_trouble_changes_no_exit_code_and_not_the_final_state(path, trouble):
    judge(path, trouble)
