"""Prints the final reports of `backup restore` and `store recover-quorum`.

The reports list the commands that give nodes and operators access again. The lines that begin with
`strongroom` can be run unchanged, from top to bottom.
"""

import shlex
import sys
from argparse import Namespace
from collections.abc import Sequence

from strongroom.cluster.cli.shared.printed_commands import PrintedCommands, choose_free_name
from strongroom.cluster.client.cluster_flag import (
    CLUSTER_FLAG,
    add_flag,
    choose_flag,
    choose_flag_for_new,
)
from strongroom.cluster.client.context_files import ContextFiles, read_settings
from strongroom.cluster.client.credentials import advise_moving_key
from strongroom.cluster.client.enrolment import DEFAULT_NAME, new_name
from strongroom.cluster.client.output import cell, say, tell, warn
from strongroom.cluster.protocol.api import admin as api


def choose_context_name(files: ContextFiles, wanted: str | None) -> str:
    """Return an unused name for the restored cluster's context.

    Raises AlreadyExists if `wanted` is taken. An existing context is never replaced: the restore
    may be only a drill, and the context may still be needed for the production cluster.
    """
    if wanted is None and files.exists(DEFAULT_NAME):
        return choose_free_name("restored", files.exists)
    return new_name(files, wanted)


def print_restore_report(args: Namespace, result: api.Restored, as_of: str, context: str) -> None:
    """Print the result of a restore, and the commands that the operator should run next.

    The commands give the backup's nodes and operators access again. `as_of` says when the backup
    was made. `context` is the name of the new context for the restored cluster.
    """
    CLUSTER_FLAG.set(choose_flag_for_new(context))
    tell(args, f"the cluster of {as_of} is restored")
    tell(
        args,
        f"you are operator {args.operator} (admin), and the only one; context {context} is ready",
    )
    if args.new_unlock_key_file not in {None, "-"}:
        advice = advise_moving_key(args.new_unlock_key_file)
        tell(args, f"the new unlock key is in {args.new_unlock_key_file}: {advice}")
    say("the root key is new, and no other unlock keys or recovery keys are valid now")
    warn(
        "the printed commands may include nodes, operators and keys that were removed after the "
        "backup. Do not admit those, and evict compromised nodes again. Before you admit nodes, "
        "repeat any later --reserve and --confine; see docs/how-to/backup.md#restore"
    )
    settings, commands = read_settings(), PrintedCommands(for_people=sys.stdout.isatty())
    _end_paragraph()
    # STRONGROOM_CONTEXT would override `context use`.
    if settings.context in {None, context} and not ContextFiles(settings).is_default(context):
        commands.show(["context", "use", context])
    commands.show_rights(result["rights"])
    if args.new_authorities:
        _print_trust_steps(commands, result)
    else:
        _print_node_steps(commands, result)


def print_recovery_report(review: api.Review, admin_socket: str) -> None:
    """Print how to let operators and nodes back in after a quorum recovery.

    No admin has access yet, so the commands are for root and use `admin_socket`.
    """
    rights, nodes = review["rights"], review["waiting_nodes"]
    say("no operator has access until they are admitted")
    if unlock_keys := ", ".join(review["unlock_keys"]):
        say(f"only these unlock keys are valid: {unlock_keys}")
    say("all join tokens are removed, and the manager replaces the root key")
    commands = PrintedCommands(for_people=sys.stdout.isatty())
    CLUSTER_FLAG.set(choose_flag(None, admin_socket))
    if rights:
        say("as root on this machine, admit the rights that were not removed on the lost managers:")
        commands.show_rights(rights)
    if nodes:
        say("these nodes retain their files, and get nothing until they are admitted:")
        commands.show(["backup", "lost"], "see what each node would newly get")
        commands.show(
            ["node", "admit", *map(cell, nodes)],
            "first repeat lost restrictions as an admin, and leave out nodes that were removed",
        )


def advise_on_old_passwords(names: Sequence[str]) -> None:
    """Warn that restored passwords may be outdated, and print the commands that rotate them."""
    if names:
        warn(
            "if a hook changed a password after the backup, logins with the restored one fail. "
            "Admit, replace or remove each node. If you remove all, end the "
            "pause with `strongroom backup lost --resume`. Then run:"
        )
    for name in names:
        command = shlex.join(("strongroom", "secret", "rotate", cell(name), "--generate"))
        sys.stderr.write(add_flag(f"  {command}") + "\n")


def _print_node_steps(commands: PrintedCommands, result: api.Restored) -> None:
    nodes = [cell(node.get("name")) for node in result["nodes"]]
    if not nodes:
        return
    _end_paragraph()
    warn(
        "before you admit nodes, run `strongroom backup lost` and `strongroom status`: they list "
        "what each node would newly get, and the values and signing policies that only the nodes "
        "have. Nodes retain those until you replace or discard them; see "
        "docs/how-to/backup.md#3-compare-the-nodes-with-the-backup"
    )
    _end_paragraph()
    commands.show(["node", "admit", *nodes])


def _end_paragraph() -> None:
    """Separate warnings from commands, which a terminal shows with the same indent."""
    if sys.stdout.isatty():
        say("")


def _print_trust_steps(commands: PrintedCommands, result: api.Restored) -> None:
    """Print what the operator must do after a restore with `--new-authorities`.

    The steps are to make each node trust the new CAs, create a recovery key, and rotate all
    secrets.
    """
    addresses = result["reply"].get("join_addresses")
    address = cell(addresses[0]) if addresses else "HOST:7444"
    for name in (cell(node.get("name")) for node in result["nodes"]):
        file = commands.reserve_file(f"{name}.trust.token")
        on_node = shlex.join(("strongroom-agent", "trust", "--token-file", file))
        comment = f"then, as root on node {name}: {on_node} --manager {address}"
        commands.show(["node", "trust", name, f"--output={file}"], comment)
    comment = "no old unlock key or recovery key opens new backups"
    commands.show(["backup", "key", "create"], comment)
    warn(
        "the root CA and all keys are new, but the old keys still decrypt the old values: give "
        "each hook new credentials with `sudo strongroom hook add FILE`, and rotate every secret "
        "(`strongroom secret ls` lists them). Each node trusts the old keys until "
        "`strongroom-agent trust` has run on it; see docs/how-to/disasters.md#restore-after-a-theft"
    )
