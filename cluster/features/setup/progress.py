"""Follows a plan step by step, and reports the result."""

from argparse import Namespace
from collections.abc import Sequence
from typing import Final

from strongroom.cluster.client.output import say
from strongroom.cluster.features.setup import caller, plan
from strongroom.cluster.features.setup.choices import Choices, choose
from strongroom.cluster.features.setup.local_manager import fetch_status
from strongroom.cluster.features.setup.record import Record

_AFTER_REBOOT: Final = {
    "operator": "programs wait for their secrets until you run `sudo strongroom unlock`",
    "tpm": "systemd unlocks the manager with the TPM: a stolen disk stays sealed",
    "host-key": "systemd unlocks the manager without a TPM: a stolen disk can be read",
}


def set_up(args: Namespace) -> None:
    """Make this machine what the flags ask for."""
    record = Record.load()
    choices = choose(args, record)
    steps = plan.plan_setup(choices, record)
    if choices.dry_run:
        _show(steps)
        return
    plan.begin(choices, record)
    _follow(steps)
    plan.finish(record)
    _report(choices)


def remove(*, dry_run: bool) -> None:
    """Remove the units."""
    steps = plan.plan_removal(Record.load())
    if dry_run:
        _show(steps)
        return
    _follow(steps)
    say("No unit is left. Data, keys and settings stay; services keep their files until a reboot.")
    say("Run setup to start again, or delete the rest: docs/how-to/install.md#uninstall")


def _show(steps: Sequence[plan.Step]) -> None:
    say("Nothing was changed. Without --dry-run, setup would:")
    for step in steps:
        say(f"  {step.text}")


def _follow(steps: Sequence[plan.Step]) -> None:
    for number, step in enumerate(steps, 1):
        say(f"[{number}/{len(steps)}] {step.text}")
        step.run()


def _report(choices: Choices) -> None:
    seen = {"the manager serves": choices.has_manager, "the node is in session": choices.has_node}
    say(f"ready: {', and '.join(text for text, applies in seen.items() if applies)}")
    if choices.has_manager:
        source = fetch_status(choices)["unlocking"]["by"]
        say(f"After a reboot, {_AFTER_REBOOT.get(source, 'the manager unlocks itself')}.")
        if choices.unlock_key_file.is_file():
            say(f"Move {choices.unlock_key_file} off this machine, and keep it safe.")
            say("A thief of this disk could use it, and you need it to unlock or restore.")
    if choices.goal == "create":
        say(f"Next, as {caller.find_caller().pw_name}:")
        say("  strongroom secret create db-password")
        say("  strongroom service create web --secret db-password")
    elif choices.has_manager and not choices.goal:
        address = choices.settings.join_address
        say("If you need a new context here, as after a restore, choose a NAME and run:")
        say("  sudo strongroom operator add NAME --role admin --admin-socket |")
        say(f"    strongroom operator enrol --manager {address} --context NAME")
        say("  strongroom context use NAME")
