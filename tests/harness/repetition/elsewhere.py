"""Checks the effect of repeating commands that need a special setup; see `table.ELSEWHERE`."""


def run_twice(command, run, read_state):
    """Call `run(command)` twice; the second call must leave `read_state()` as it was."""
    run(command)
    between = read_state()
    run(command)
    after = read_state()
    assert after == between, f"a second `{command}` changed {between} into {after}"
