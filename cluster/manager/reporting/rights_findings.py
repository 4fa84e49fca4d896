"""Pure functions that find problems with access rights and unlock keys for `strongroom status`.

These findings name operators and teams, so they are shown only to admins, auditors and the root
user on the admin socket.
"""

import shlex
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Final

from strongroom.cluster.control.operations.keys import list_self_unlocking
from strongroom.cluster.control.policy import Principal, Role, sees_all
from strongroom.cluster.control.rules.findings import about, unhealthy, weak
from strongroom.cluster.control.rules.rights import waiting_rights
from strongroom.cluster.control.rules.rights.leftovers import get_operator_name, list_leftovers
from strongroom.cluster.dispatcher.lost_reports import LostReports
from strongroom.cluster.manager.reporting.object_findings import MAX_NAMED
from strongroom.cluster.protocol.api.rights import Leftover
from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.plurals import counted
from strongroom.cluster.store.view import View

_NOUNS: Final = {"team": "team membership", "signatures": "image signer"}
"""What one waiting right is, where the name of its kind would mislead."""


def rights_that_wait(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield a status finding if some access rights are waiting for an admin's approval.

    A restore or quorum recovery disables rights such as team memberships, in case they are
    outdated.
    """
    if _sees_rights(principal) and (rights := waiting_rights.list_all(view)):
        kinds = Counter(_NOUNS.get(right["kind"], right["kind"]) for right in rights)
        counts = ", ".join(counted(number, kind) for kind, number in kinds.items())
        flag = " --admin-socket" if principal.role is Role.LOCAL_ROOT else ""
        yield weak(
            Code.RIGHTS_AWAIT_ADMISSION,
            f"rights from before the restore or recovery give no access ({counts})",
            about("operator"),
            step=f"admit or discard them: see `strongroom backup rights ls{flag}`",
        )


def leftovers(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield status findings for access that removed operators left behind, such as nodes."""
    if not _sees_rights(principal):
        return
    grouped = defaultdict[str, list[Leftover]](list)
    for leftover in list_leftovers(view, get_operator_name(principal.name)):
        grouped[leftover["left_by"]].append(leftover)
    for name, leftovers in sorted(grouped.items()):
        for leftover in leftovers[:MAX_NAMED]:
            accept = ["operator", "accept", name, leftover["id"]]
            commands = dict.fromkeys(shlex.join(words) for words in (leftover["command"], accept))
            yield weak(
                Code.OPERATOR_LEFTOVER,
                f"operator {name} was removed, but this still gives access: "
                f"{leftover['description']}",
                about("operator"),
                step="run " + " or ".join(f"`strongroom {command}`" for command in commands),
            )
        if len(leftovers) > MAX_NAMED:
            more = ", ".join(leftover["id"] for leftover in leftovers[MAX_NAMED : 5 * MAX_NAMED])
            yield weak(
                Code.OPERATOR_LEFTOVER,
                f"operator {name} left {len(leftovers) - MAX_NAMED} more, such as {more}",
                about("operator"),
                see=f"operator leftovers {name}",
            )


def lost_policies(principal: Principal, reports: LostReports) -> Iterator[Finding]:
    """Yield a finding for each image signing policy that nodes enforce but the store lacks.

    This happens after restoring a backup that is older than the policy. `reports` holds what the
    nodes have reported since the restore.
    """
    nodes = defaultdict[tuple[str, tuple[str, ...]], list[str]](list)
    for node, policy in reports.collect_policies() if _sees_rights(principal) else ():
        nodes[policy.service, policy.teams].append(node)
    for (service, teams), names in sorted(nodes.items())[:MAX_NAMED]:
        flags = " ".join(f"--signed-by {team}" for team in teams)
        yield unhealthy(
            Code.SIGNING_POLICY_LOST,
            f"service {service} has a signing policy that this store lacks, which holds "
            f"only on {', '.join(sorted(names)[:MAX_NAMED])}",
            about("service", service),
            step=f"set it again with `strongroom service update {service} {flags}`, or on its "
            "secret",
        )
    if len(nodes) > MAX_NAMED:
        why = f"signing policies that this store lacks: {len(nodes) - MAX_NAMED} more"
        yield unhealthy(Code.SIGNING_POLICY_LOST, why, about("service"))


def managers_that_would_stay_locked(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield a status finding for each manager whose automatic unlock uses an invalid key."""
    for manager in list_self_unlocking(view) if _sees_rights(principal) else ():
        if manager["valid"] is False:
            yield unhealthy(
                Code.UNLOCK_KEY_INVALID,
                f"manager {manager['manager']} unlocks itself with key {manager['key_id']}, which "
                "is not valid, so its next start stays locked",
                about("cluster"),
                step="give it a key of `strongroom key unlock ls`: see "
                "docs/how-to/managers.md#unlock-without-a-person",
            )


def _sees_rights(principal: Principal) -> bool:
    return sees_all(principal) or principal.role is Role.LOCAL_ROOT
