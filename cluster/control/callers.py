"""Determines a client's current rights from the certificate that it presents.

A certificate stays valid until it expires, but a stolen node or a dismissed operator has to lose
access at once. So a certificate only proves an identity, represented by a `Caller`. For each
request, the caller's role, state and teams are read from the store to build a `Principal`. The
module `policy` then decides what that principal may do.

The record of each node, operator and manager lists the serial numbers of its current certificates.
Any other certificate is refused, even before it expires, so no revocation list is needed. Source:
docs/how-to/certificates.md#identities.
"""

import hmac
from collections.abc import Iterable, Mapping
from typing import Final

from strongroom.cluster.control.policy import LOCAL_ROOT_NAME, Principal, Role
from strongroom.cluster.protocol.errors import Evicted, Unauthenticated
from strongroom.cluster.protocol.identity import Caller, Kind
from strongroom.cluster.store.indexes import label_of
from strongroom.cluster.store.records.cluster import CLUSTER_ID, ManagerState
from strongroom.cluster.store.records.members import Level, OperatorRecord, OperatorRole, TeamRecord
from strongroom.cluster.store.view import Stored, View

MOST_TEAMS: Final = 32
"""The maximum number of teams from which one operator can get rights.

Each team adds a check to the operator's transactions, and their size is limited.
"""
TEAM_ROLES: Final = frozenset({OperatorRole.DEPLOYER, OperatorRole.MEMBER})
"""The roles that can get rights from a team; the other roles' rights do not depend on labels."""
LOCAL_ROOT: Final = Principal(None, LOCAL_ROOT_NAME, Role.LOCAL_ROOT)
"""The principal for all requests on the admin socket.

Such requests come from root, or from the Unix account that runs the manager and its hooks.
"""

_OPERATOR_ROLES: Final = {
    OperatorRole.ADMIN: Role.ADMIN,
    OperatorRole.DEPLOYER: Role.DEPLOYER,
    OperatorRole.AUDITOR: Role.AUDITOR,
    OperatorRole.BACKUP: Role.BACKUP,
    OperatorRole.MEMBER: Role.MEMBER,
}


def teams_of(view: View, operator: OperatorRecord) -> tuple[Stored[TeamRecord], ...]:
    """Return the teams that give an operator rights, sorted by name."""
    if operator.role not in TEAM_ROLES:
        return ()
    return view.teams_with(operator.id, operator.groups)[:MOST_TEAMS]


def grants_of(view: View, operator: OperatorRecord) -> Mapping[tuple[str, str], Level]:
    """Return the access level that an operator's teams grant them for each label."""
    return granted((stored.record for stored in teams_of(view, operator)), operator)


def granted(
    teams: Iterable[TeamRecord], operator: OperatorRecord
) -> Mapping[tuple[str, str], Level]:
    """Map each label, as (key, value), to the access level that `operator` gets from `teams`.

    If several teams grant access to the same label, the highest level counts.
    """
    grants: dict[tuple[str, str], Level] = {}
    for team in teams:
        groups = (team.groups.get(name, Level.NONE) for name in operator.groups)
        # A membership has a level of its own, which caps each grant of the team.
        highest = max((team.members.get(operator.id, Level.NONE), *groups))
        for text, level in team.grants.items():
            label = label_of(text)
            reached = max(min(level, highest), grants.get(label, Level.NONE))
            if reached:
                grants[label] = reached
    return grants


def anonymous(address: str) -> Principal:
    """Return the principal of a caller without a certificate; `address` is its IP address."""
    return Principal(None, f"anonymous@{address or 'unknown'}", Role.ANONYMOUS, address=address)


def serial_text(serial: int) -> str:
    """Format a certificate's serial number for the store, as lower-case hex without a prefix."""
    return format(serial, "x")


def principal_of(caller: Caller | None, view: View, address: str = "") -> Principal:
    """Look up a caller's current rights in `view`, and return a `Principal`.

    `address` is the IP address of the connection. If `caller` is None, the result is an anonymous
    client. Raises Evicted for a removed node, and Unauthenticated if the cluster does not accept
    the certificate.
    """
    if caller is None:
        return anonymous(address)
    cluster = view.cluster.get(CLUSTER_ID)
    if cluster is None or caller.identity.trust_domain != cluster.record.trust_domain:
        raise Unauthenticated
    match caller.identity.kind:
        case Kind.NODE:
            return _authenticate_node(caller, view, address)
        case Kind.OPERATOR:
            return _authenticate_operator(caller, view, address)
        case Kind.MANAGER:
            return _authenticate_manager(caller, view, address)
        case Kind.SERVICE:
            # Services have no rights here; TLS already refuses their certificates.
            raise Unauthenticated


def _authenticate_node(caller: Caller, view: View, address: str) -> Principal:
    stored = view.nodes.get(caller.identity.subject)
    if stored is None:
        raise Unauthenticated
    if stored.record.revoked_at is not None:
        raise Evicted
    _check_serial(caller, stored.record.serials)
    return Principal(caller.identity, str(caller.identity), Role.NODE, address=address)


def _authenticate_operator(caller: Caller, view: View, address: str) -> Principal:
    stored = view.operators.get(caller.identity.subject)
    if stored is not None and stored.record.waits:
        # Only the owner of a current certificate is told why they are refused.
        _check_serial(caller, stored.record.serials)
        raise Unauthenticated(
            "you wait for admission after a quorum recovery; ask an admin, or as root on the "
            "manager run `strongroom backup rights ls --admin-socket`"
        )
    if stored is None:
        raise Unauthenticated(
            "the cluster has no record of you; it may have been restored from a backup or snapshot "
            "that is older than your login: sign on again, or ask an admin for `strongroom "
            f"operator add {caller.identity.subject} --role ROLE` and give its token to "
            "`strongroom operator enrol --again`"
        )
    if stored.record.removed_at is not None:
        raise Unauthenticated
    _check_serial(caller, stored.record.serials)
    if has_lost_provider(view, stored.record):
        raise Unauthenticated
    return operator_rights(view, stored.record, caller, address)


def has_lost_provider(view: View, operator: OperatorRecord) -> bool:
    """Return whether `operator` signed on, at a provider that has since been removed or replaced.

    `sign-on rm` and `sign-on set` also rewrite the records of these operators, but that takes many
    transactions. A provider that awaits admission or is damaged does not count as removed.
    """
    if operator.person is None or view.sign_on.has_damage:
        return False
    return all(stored.record.issuer != operator.person.issuer for stored in view.sign_on.intact())


def operator_rights(
    view: View, operator: OperatorRecord, caller: Caller | None = None, address: str = ""
) -> Principal:
    """Return a `Principal` with the rights that an operator gets from their role and teams.

    `caller` is the authenticated peer if the operator is making a request, and otherwise None.
    """
    identity = caller.identity if caller is not None else None
    role, grants = _OPERATOR_ROLES[operator.role], grants_of(view, operator)
    return Principal(identity, str(identity or ""), role, operator.labels, grants, caller, address)


def _authenticate_manager(caller: Caller, view: View, address: str) -> Principal:
    stored = view.managers.get(caller.identity.subject)
    if stored is None:
        raise Unauthenticated
    _check_serial(caller, stored.record.serials)
    match stored.record.state:
        case ManagerState.ACTIVE:
            role = Role.MANAGER
        case ManagerState.PENDING:
            role = Role.JOINING_MANAGER
        case ManagerState.REMOVING | ManagerState.REMOVED:
            raise Unauthenticated
    return Principal(caller.identity, str(caller.identity), role, address=address)


def _check_serial(caller: Caller, serials: tuple[str, ...]) -> None:
    presented = serial_text(caller.serial).encode()
    if not any(hmac.compare_digest(presented, known.encode()) for known in serials):
        raise Unauthenticated
