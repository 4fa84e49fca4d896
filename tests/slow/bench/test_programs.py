"""What counts as a sample of a command."""

import pytest

from bench.peers.programs import Command, take_turns


def test_commands_take_turns_and_the_first_round_is_left_out(tmp_path):
    order = tmp_path / "order"
    commands = [Command(("sh", "-c", f"echo {name} | tee -a {order}"), name) for name in "ab"]
    timings = take_turns(commands, 2)
    assert order.read_text().split() == list("ababab")
    assert [len(samples.processor_ms) for samples in timings] == [2, 2]


def test_a_command_without_the_expected_output_gives_no_sample():
    with pytest.raises(AssertionError, match="without its output"):
        take_turns([Command(("echo", "permission denied"), "the value")], 1)
