"""Prints what the tests of a hook found, for `hook test` and `hook add`."""

from collections.abc import Sequence
from typing import Final

from strongroom.cluster.client import cautions, output
from strongroom.cluster.protocol.api.stored_hooks import HookTrial

LONGEST_S: Final = 630.0
"""The client's timeout for a hook test. It exceeds the largest allowed `hook_timeout_s`."""


def report_tests(name: str, trials: Sequence[HookTrial]) -> bool:
    """Print the warnings and problems of each manager's test. Returns whether all passed."""
    warnings = [text for trial in trials for text in _list_warnings(trial)]
    for warning in dict.fromkeys(warnings):
        output.warn(warning)
    for trial in trials:
        if trial["problem"]:
            output.complain(
                f"hook {name} does not work on manager {trial['manager']}: {trial['problem']}"
            )
        elif reason := trial.get("not_checked"):
            output.warn(f"logins were not checked on manager {trial['manager']}: {reason}")
    return not any(trial["problem"] for trial in trials)


def _list_warnings(trial: HookTrial) -> list[str]:
    return [*cautions.of_login_gap(trial), *filter(None, [trial.get("warning")])]
