"""Limits what an agent reports about programs that cannot switch to a new value while they run.

Managers store these reports, so their size must not depend on the agent. Source:
docs/design/rotation.md#holders-of-an-old-version.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import Final

from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.protocol.wire import HeldVersion, VersionKey

UNKNOWN_VERSION: Final = 0
"""Stands for any version of a secret, if the agent did not see which one a program got."""
MAX_HELD: Final = 64
"""The length at which a task's list of held versions is cut. It may then hold any other, too."""
_MAX_PROGRAMS: Final = 4
_MAX_TARGETS: Final = 16
_NAME_LENGTH: Final = 128


def group_held(held: Iterable[tuple[str, VersionKey]]) -> tuple[HeldVersion, ...]:
    """Convert pairs of a program's name and a version to one entry for each version."""
    programs: defaultdict[tuple[str, int], set[str]] = defaultdict(set)
    for program, key in held:
        programs[key.secret_id, key.version].add(program)
    return limit_held(
        [
            HeldVersion(*key, join_first(sorted(programs[key]), _MAX_PROGRAMS))
            for key in sorted(programs)
        ]
    )


def limit_held(held: Sequence[HeldVersion]) -> tuple[HeldVersion, ...]:
    """Truncate a task's held versions, so that they are small enough to send and store."""
    return tuple(
        HeldVersion(entry.secret_id[:_NAME_LENGTH], entry.version, entry.programs[:_NAME_LENGTH])
        for entry in held[:MAX_HELD]
    )


def limit_programs(programs: Mapping[str, tuple[str, ...]]) -> dict[str, tuple[str, ...]]:
    """Truncate a task's `fixed_programs`, so that it is small enough to send and store.

    Each key of `programs` names a program that has secrets in its environment. The value lists the
    service's files that are absent from that environment.
    """
    return {
        name[:_NAME_LENGTH]: tuple(target[:_NAME_LENGTH] for target in lacking[:_MAX_TARGETS])
        for name, lacking in islice(programs.items(), _MAX_PROGRAMS)
    }
