"""Runs or prints the steps of a setup plan."""

import sys
from argparse import Namespace
from collections.abc import Sequence
from contextlib import redirect_stdout

from strongroom.cluster.client.output import say, warn
from strongroom.cluster.features.setup import machine, plan, report, units
from strongroom.cluster.features.setup.choices import Choices, choose, may_pipe_key
from strongroom.cluster.features.setup.record import Record


def set_up(args: Namespace) -> None:
    """Set up this machine as the flags specify. With `--dry-run`, only print the plan."""
    record = Record.load()
    # A program that reads the unlock key from a pipe must get nothing else.
    is_piping_key = may_pipe_key(args, record) and not sys.stdout.isatty()
    with redirect_stdout(sys.stderr if is_piping_key else sys.stdout):
        _carry_out(choose(args, record), record)


def _carry_out(choices: Choices, record: Record) -> None:
    steps = plan.plan_setup(choices, record)
    if choices.dry_run:
        _show(steps)
        report.warn_of_swap(choices)
        return
    plan.begin(choices, record)
    _run_steps(steps)
    plan.finish(record)
    for line in report.describe_result(choices):
        say(machine.with_full_paths(line))
    report.advise_on_passwords(choices)
    report.warn_of_swap(choices)


def remove(*, dry_run: bool) -> None:
    """Stop and remove Strongroom's systemd units. With `dry_run`, only print the steps."""
    record = Record.load()
    steps = plan.plan_removal(record)
    has_plugin = record.docker or (units.DIRECTORY / units.DOCKER_SOCKET).exists()
    if dry_run:
        _show(steps)
        if has_plugin:
            warn(
                "to leave for good, first remove Docker's volumes: docs/how-to/install.md#uninstall"
            )
        return
    _run_steps(steps)
    say("No unit is left. Data, keys and settings stay; services keep their files until a reboot.")
    say("Run setup to start again, or delete the rest: docs/how-to/install.md#uninstall")
    if has_plugin:
        warn(
            "Docker waits for the removed plugin, also in other projects, until you run setup "
            "again or restart Docker. Any volume of the plugin that you have not removed also "
            "delays each start of Docker: "
            "docs/how-to/troubleshoot.md#docker-is-slow-after-an-uninstall"
        )


def _show(steps: Sequence[plan.Step]) -> None:
    say("Nothing was changed. Without --dry-run, setup would:")
    for step in steps:
        say(f"  {step.text}")


def _run_steps(steps: Sequence[plan.Step]) -> None:
    for number, step in enumerate(steps, 1):
        say(f"[{number}/{len(steps)}] {step.text}")
        try:
            step.run()
        except KeyboardInterrupt:
            warn("to continue, run the same command again; keep any key that was shown until then")
            raise
