"""Produces the warnings about LDAP sign-on that `strongroom status` shows. It does no I/O.

The warnings name operators, groups and servers, so they are shown only to admins, auditors and root
on a manager's machine.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from strongroom.cluster.control.policy import Principal, Role, sees_all
from strongroom.cluster.control.rules.findings import unhealthy, weak
from strongroom.cluster.features.sign_on.ldap.groups import collect_spellings
from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.store.records.cluster import SIGN_ON_ID
from strongroom.cluster.store.view import View

_MAX_NAMED: Final = 10


def directory_findings(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield the problems with LDAP sign-on that `strongroom status` reports.

    They include failed or inconclusive account checks, operators who have lost access, and team
    groups that match nobody.
    """
    stored = view.sign_on.get(SIGN_ON_ID)
    directory = stored.record.directory if stored else None
    if not (sees_all(principal) or principal.role is Role.LOCAL_ROOT):
        return
    if directory is None:
        yield from _report_leavers(view)
        return
    if directory.failure:
        yield unhealthy(
            Code.DIRECTORY_CHECK_FAILED,
            f"{directory.failure}, so leavers retain their access until their certificates expire",
            step="`strongroom operator rm NAME` ends it at once",
        )
    for doubt in directory.doubts:
        yield weak(
            Code.DIRECTORY_UNCLEAR,
            f"the directory does not show whether access should end for {doubt}",
            step="check the reader's rights with `strongroom sign-on test NAME`, or run "
            "`strongroom operator rm NAME`",
        )
    yield from _report_leavers(view)
    for warning in directory.warnings:
        yield weak(Code.DIRECTORY_UNCLEAR, warning)
    if names := sorted(name for name, dn in collect_spellings(view).items() if dn is None):
        yield weak(
            Code.GROUP_UNMATCHED,
            f"teams name groups that match nobody in a directory: {list_some(names)}",
            step="use the distinguished names that `strongroom sign-on test NAME` shows",
        )


def _report_leavers(view: View) -> Iterator[Finding]:
    """Yield a warning that lists the operators who lost access in an LDAP check.

    These people have probably left the organisation, but may have left join tokens or the like
    behind. Those work without LDAP, so the warning remains even if LDAP sign-on is turned off.
    """
    operators = (
        stored.record for stored in view.operators.intact() if stored.record.removed_at is None
    )
    if ended := sorted(
        operator.id for operator in operators if operator.claim and operator.claim.why_ended
    ):
        yield weak(
            Code.DIRECTORY_ENDED_ACCESS,
            f"the directory ended the access of {list_some(ended)}",
            step="if they have left, run `strongroom operator rm NAME`, which lists what they made "
            "that still gives access",
        )


def list_some(names: Sequence[str]) -> str:
    """Join the first few `names` for a message, followed by the number of names omitted."""
    return join_first(names, _MAX_NAMED)
