"""Prints what the tests of a hook found, for `hook test` and `hook add`."""

from argparse import Namespace
from collections.abc import Sequence
from typing import Final

from strongroom.cluster.client import cautions, output
from strongroom.cluster.protocol.api.stored_hooks import HookTrial

LONGEST_S: Final = 630.0
"""The client's timeout for a hook test. It exceeds the largest allowed `hook_timeout_s`."""


def report_tests(args: Namespace, name: str, trials: Sequence[HookTrial]) -> bool:
    """Print the warnings and problems of each manager's test. Returns whether all passed."""
    warnings = [text for trial in trials for text in _list_warnings(trial)]
    for warning in dict.fromkeys(warnings):
        output.warn(warning)
    for trial in trials:
        if problem := trial["problem"]:
            cause = trial["missing_sql"]["cause"] if "missing_sql" in trial else problem
            output.complain(f"hook {name} does not work on manager {trial['manager']}: {cause}")
        elif reason := trial.get("not_checked"):
            output.warn(f"logins were not checked on manager {trial['manager']}: {reason}")
    missing = [trial["missing_sql"] for trial in trials if "missing_sql" in trial]
    if missing and args.format != "json":
        output.warn("this SQL is missing; run it in psql as a superuser:")
        for statement in dict.fromkeys(line for sql in missing for line in sql["statements"]):
            output.say(f"{statement};")
    return not any(trial["problem"] for trial in trials)


def print_template(args: Namespace, trials: Sequence[HookTrial]) -> None:
    """Print the template with which services log in, if a test has returned one."""
    template = next((trial["template"] for trial in trials if "template" in trial), "")
    if template and not getattr(args, "quiet", False):
        output.say("services can log in with this template:")
        output.say(template)


def _list_warnings(trial: HookTrial) -> list[str]:
    others = trial.get("other_passwords", ())
    return [*cautions.of_login_gap(trial), *filter(None, [trial.get("warning")]), *others]
