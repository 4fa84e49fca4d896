"""Describes the programs that a hook's revocation will lock out. Pure.

Such a program is *fixed*: it got its values at its start, and nothing restarts it. Source:
docs/design/internals.md#lockouts.
"""

from collections.abc import Mapping
from itertools import islice
from typing import Final

from strongroom.cluster.protocol.api.lockouts import Lockout

SHELL_FILE: Final = "strongroom.sh"
"""The file in an adopted service's volume that gives a shell the values."""
EXEC_FILE: Final = "with-secrets"
"""The script in an adopted service's volume that runs a command with the secrets as variables."""
_MAX_PROGRAMS: Final = 4
_MAX_TARGETS: Final = 16
_NAME_LENGTH: Final = 128


def limit_programs(programs: Mapping[str, tuple[str, ...]]) -> dict[str, tuple[str, ...]]:
    """Return a task's `fixed_programs`, truncated to the limits for sending and storing."""
    return {
        name[:_NAME_LENGTH]: tuple(target[:_NAME_LENGTH] for target in lacking[:_MAX_TARGETS])
        for name, lacking in islice(programs.items(), _MAX_PROGRAMS)
    }


def describe_lockout(lockout: Lockout) -> str:
    """Return what will happen to a service, and the remedy, in one sentence."""
    return "; ".join(explain_lockout(lockout))


def explain_lockout(lockout: Lockout) -> tuple[str, str]:
    """Return what will happen to a service, and the remedy."""
    # A node wrote this name, and the page offers what stands in backquotes as a command.
    program = lockout["program"].replace("`", "'")
    outcome = (
        f"service {lockout['service']} {'will' if lockout['certain'] else 'may'} be locked out "
        f"when a rotation revokes its value of {lockout['secret']}"
    )
    if lockout["kind"] == "environment":
        return (
            f"{outcome}: {program} on node {lockout['node']} has it as a variable",
            "start the program again, with --restart-on-change beside --secrets-as-env",
        )
    unless = "" if lockout["certain"] else "unless its volume has on-change-restart, "
    return (
        f"{outcome}: its wrapper on node {lockout['node']} reads it only at the start",
        f"{unless}run `strongroom compose adopt --apply --restart-on-change` in its project",
    )
