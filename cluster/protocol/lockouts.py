"""Builds warnings about programs whose logins will fail when a hook revokes a password.

Such a program is called *fixed*: it read its secrets at startup, and nothing restarts it after a
rotation. The functions are pure. Source: docs/design/internals.md#lockouts.
"""

from collections.abc import Mapping
from itertools import islice
from typing import Final

from strongroom.cluster.protocol.api.lockouts import Lockout

SHELL_FILE: Final = "strongroom.sh"
"""The name of the file that a shell sources to get a service's secrets as variables.

`compose adopt` adds this file to the service's volume.
"""
EXEC_FILE: Final = "with-secrets"
"""The name of the script that runs a command with a service's secrets in its environment.

`compose adopt` adds this script to the service's volume.
"""
_MAX_PROGRAMS: Final = 4
_MAX_TARGETS: Final = 16
_NAME_LENGTH: Final = 128


def limit_programs(programs: Mapping[str, tuple[str, ...]]) -> dict[str, tuple[str, ...]]:
    """Return a copy of `programs` that is small enough to send and store.

    Each key names a program that got its secrets as environment variables. The value lists the
    service's files that the program did not get. Long names are cut, and excess entries are
    dropped.
    """
    return {
        name[:_NAME_LENGTH]: tuple(target[:_NAME_LENGTH] for target in lacking[:_MAX_TARGETS])
        for name, lacking in islice(programs.items(), _MAX_PROGRAMS)
    }


def describe_lockout(lockout: Lockout) -> str:
    """Return a sentence that says why a service's logins will fail and how to prevent that."""
    return "; ".join(explain_lockout(lockout))


def explain_lockout(lockout: Lockout) -> tuple[str, str]:
    """Return two texts: why a service's logins will fail, and how to prevent that."""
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
