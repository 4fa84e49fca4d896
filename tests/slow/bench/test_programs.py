"""Tests how the benchmark of the agent's commands runs and times a command."""

import pytest

from bench.peers.programs import Command, take_turns


def test_timed_commands_alternate_and_warm_up_round_is_not_counted(tmp_path):
    order = tmp_path / "order"
    commands = [Command(("sh", "-c", f"echo {name} | tee -a {order}"), name) for name in "ab"]
    timings = take_turns(commands, 2)
    assert order.read_text().split() == list("ababab")
    assert [len(samples.processor_ms) for samples in timings] == [2, 2]


def test_timing_a_command_fails_if_its_expected_output_is_missing():
    with pytest.raises(AssertionError, match="without its output"):
        take_turns([Command(("echo", "permission denied"), "the value")], 1)
