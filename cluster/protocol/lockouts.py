"""Builds warnings about programs that will be locked out when a hook revokes a password.

Some programs read their secrets only at startup. If nothing restarts them after a rotation, they
keep using the old password. The code calls them *fixed* programs. The functions are pure. Source:
docs/design/internals.md#lockouts.
"""

from collections.abc import Mapping
from itertools import islice
from typing import Final

from strongroom.cluster.protocol.api.lockouts import Lockout
from strongroom.cluster.protocol.printable import quote_as_text

SHELL_FILE: Final = "strongroom.sh"
"""The name of the script that sets a shell variable for each of a service's secrets.

`compose adopt` adds the script to the service's volume. A shell loads it with `.`.
"""
EXEC_FILE: Final = "with-secrets"
"""The name of the script that runs a command with a service's secrets in its environment.

`compose adopt` adds this script to the service's volume.
"""
_MAX_PROGRAMS: Final = 4
_MAX_TARGETS: Final = 16
_NAME_LENGTH: Final = 128


def limit_programs(programs: Mapping[str, tuple[str, ...]]) -> dict[str, tuple[str, ...]]:
    """Truncate a task's `fixed_programs`, so that it is small enough to send and store.

    Each key of `programs` names a program that has secrets in its environment. The value lists the
    service's files that are absent from that environment, and so cannot lock the program out.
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
    program = quote_as_text(lockout["program"])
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
