"""Which etcd versions a member may run, and on which data.

etcd comes from the machine's packages, so its version can change without the manager's knowledge.
Some versions lose data after a crash, and etcd's data can only be upgraded by one minor version at
a time. etcd's own checks are not enough. It accepts an upgrade that skips a version. It refuses a
downgrade, but only after opening the data for writing. So the manager checks the version first.

etcd has a *cluster version*: the oldest minor version among the members. It rises only after every
member has been upgraded. Each member stores the cluster version with its data. The etcd program
must have that minor version or the next. For example, data of 3.4 may be opened by 3.4 and 3.5, but
not by 3.6.

Source: etcd's upgrade guides and changelogs.
"""

import re
from typing import Final

from strongroom.cluster.protocol.errors import Unavailable

Minor = tuple[int, int]
"""A minor version, such as (3, 5)."""

OLDEST_PATCH: Final = {(3, 4): 22, (3, 5): 6, (3, 6): 0, (3, 7): 0}
"""The oldest supported patch release of each tested minor version of etcd.

For example, 3.5 is supported from 3.5.6 on. Older releases can lose data in a crash.
"""
FRESH_PATCH: Final = {(3, 4): 42, (3, 5): 28, (3, 6): 9}
"""For each minor version of etcd, the first patch release without the stale-read bug.

The bug shows when the etcd process is paused and then resumed. Even a linearizable read can then
return outdated data (etcd issue 20418).
"""
UPGRADE_PAGE: Final = "docs/how-to/managers.md#upgrade-etcd"


def parse_version(text: str) -> tuple[int, int, int]:
    """Parse a version such as "3.5.30" into three numbers; return (0, 0, 0) if it is malformed."""
    match = re.match(r"(\d{1,4})\.(\d{1,4})\.(\d{1,4})", text, re.ASCII)
    return (int(match[1]), int(match[2]), int(match[3])) if match else (0, 0, 0)


def parse_cluster_version(text: str) -> Minor | None:
    """Parse etcd's cluster version into (major, minor).

    Returns None for a version below the supported range. This covers "3.0.0", by which etcd means
    that its members have not agreed on a version yet.
    """
    minor = parse_version(text)[:2]
    return minor if minor >= min(OLDEST_PATCH) else None


def format_version(version: tuple[int, ...]) -> str:
    """Return a version as text, such as 3.5 or 3.5.30."""
    return ".".join(map(str, version))


def accept_version(version: tuple[int, int, int], allowed_untested: str = "") -> str:
    """Check that an etcd version is supported, and return it as text. Raises Unavailable if not.

    A version that is too new to have been tested is accepted only if `allowed_untested` names its
    minor version, such as "3.8".
    """
    text = format_version(version)
    minor = version[:2]
    if is_untested(text):
        untested = format_version(minor)
        if untested == allowed_untested:
            return text
        raise Unavailable(
            f"etcd {text} is not tested with this release; install etcd "
            f'{format_version(max(OLDEST_PATCH))}, or set `allow_untested_etcd = "{untested}"` in '
            "manager.toml and restart the manager (without that file, start it with "
            f"`--allow-untested-etcd {untested}`); see {UPGRADE_PAGE}"
        )
    if minor not in OLDEST_PATCH:
        raise Unavailable(f"etcd {text} is too old; install 3.5.6 or later (or 3.4.22)")
    if version[2] < OLDEST_PATCH[minor]:
        least = format_version((*minor, OLDEST_PATCH[minor]))
        raise Unavailable(f"etcd {text} can lose data after a crash; install {least} or later")
    return text


def is_untested(version: str) -> bool:
    """Return whether a version is newer than every tested minor version."""
    return parse_version(version)[:2] > max(OLDEST_PATCH)


def may_read_stale(version: str) -> bool:
    """Return whether this etcd version can return stale reads after its process was paused."""
    major, minor, patch = parse_version(version)
    return patch < FRESH_PATCH.get((major, minor), 0)


def next_minor(minor: Minor) -> Minor:
    """Return the minor version after `minor`, such as (3, 6) after (3, 5)."""
    return minor[0], minor[1] + 1


def require_compatible(version: str, stored: Minor | None, of_peers: Minor | None) -> None:
    """Raise Unavailable if the installed etcd, of the given `version`, cannot use the data.

    It must not be a downgrade, and must not skip a minor version. `stored` is the cluster version
    in the local member's data. `of_peers` is the cluster version that the other members report.
    Pass None for a version that is unknown.
    """
    known = [cluster for cluster in (stored, of_peers) if cluster is not None]
    if not known:
        return
    if stored is not None and of_peers is not None and of_peers > next_minor(stored):
        raise Unavailable(
            f"this manager's data are of etcd {format_version(stored)} and cannot catch up with "
            f"the other managers, which run {format_version(of_peers)}; see "
            "docs/how-to/managers.md#replace-a-manager"
        )
    minor, oldest, newest = parse_version(version)[:2], stored or max(known), max(known)
    if minor < newest:
        raise Unavailable(
            f"etcd {version} was not started: the cluster's data are of etcd "
            f"{format_version(newest)}, and an older version cannot use them; install etcd "
            f"{format_version(newest)} on this manager, then run the command again"
        )
    if minor > next_minor(oldest):
        between = format_version(next_minor(oldest))
        raise Unavailable(
            f"etcd {version} was not started: the data are of etcd {format_version(oldest)}, and "
            f"version {between} must not be skipped; first run etcd {between} on every manager, "
            f"see {UPGRADE_PAGE}"
        )
