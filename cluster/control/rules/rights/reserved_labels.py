"""Finds the *reserved labels*, which nodes are reserved for, and who uses them. Pure.

Anyone who can put such a label on a service can run commands on the reserved nodes. A join token
can reserve nodes in advance. Its label is restricted at once, so nobody can grab it before the
first node joins.

The module also warns if teams share unreserved nodes.
"""

from collections.abc import Iterable, Mapping

from strongroom.cluster.control.policy import Principal, Role, in_reach, sees_all
from strongroom.cluster.control.rules.delivery.restrictions import MANUAL
from strongroom.cluster.control.rules.secrets.references import find_parties
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.store.indexes import label_of
from strongroom.cluster.store.records.members import Level
from strongroom.cluster.store.view import View


def owns_label(principal: Principal, label: tuple[str, str]) -> bool:
    """Return whether an operator has `control` of a label, or is a deployer with that label."""
    is_own = principal.role is Role.DEPLOYER and label in principal.labels.items()
    return is_own or in_reach(principal, dict([label]), Level.CONTROL)


def find_reserved_labels(view: View, now_s: float) -> set[str]:
    """Return the labels that a node or a valid join token is reserved for, as `KEY=VALUE`."""
    nodes = (stored.record for stored in view.nodes.values() if stored.record.revoked_at is None)
    tokens = (stored.record for stored in view.join_tokens.intact())
    valid = (token for token in tokens if token.uses_left > 0 and token.expires_at > now_s)
    return {label for node in nodes for label in node.reserved_for}.union(
        *(token.reserved_for for token in valid)
    )


def tagged_services(view: View, labels: Iterable[str]) -> list[str]:
    """Return the names of the services that use one of `labels` without a right to it.

    Such a service is controlled by a team or deployer who does not own the label. This can happen
    because anyone may use a label as a tag until a node is reserved for it. The service could then
    run on the reserved node.
    """
    found: set[str] = set()
    for label in map(label_of, labels):
        others = [party for party in find_parties(view) if not owns_label(party, label)]
        for stored in view.services.intact() if others else ():
            carried = stored.record.spec.labels
            if label in carried.items() and any(
                in_reach(party, carried, Level.CONTROL) for party in others
            ):
                found.add(stored.record.name)
    return sorted(found)


def advise_on_shared_nodes(view: View, principal: Principal) -> list[str]:
    """Return advice for `strongroom status` if several teams' services share unreserved nodes.

    Deployers and members get the advice only if they control one of those services.
    """
    if not sees_all(principal) and principal.role not in {Role.MEMBER, Role.DEPLOYER}:
        return []
    if not view.teams.rows and not any(stored.record.labels for stored in view.operators.intact()):
        return []
    nodes = (stored.record for stored in view.nodes.values())
    unreserved = [node for node in nodes if node.revoked_at is None and not node.reserved_for]
    ids = {t.record.service_id for node in unreserved for t in view.tasks_of_node(NodeId(node.id))}
    services = view.services.intact(frozenset(ids))
    everybody = find_parties(view)
    deciding = {label for party in everybody for label in (*party.grants, *party.labels.items())}
    label_sets = {frozenset(stored.record.spec.labels.items() & deciding) for stored in services}
    if not _have_different_owners(_owners(everybody, dict(labels)) for labels in label_sets):
        return []
    confine = "`strongroom secret update NAME --confine CONSTRAINT`"
    if sees_all(principal):
        advice = (
            f"several teams share the unreserved nodes ({len(unreserved)}); reserve a node for a "
            "team with `strongroom node update NAME --reserve KEY=VALUE`, and"
        )
    elif any(in_reach(principal, dict(labels), Level.CONTROL) for labels in label_sets):
        advice = (
            "your services share unreserved nodes with other teams; an admin can reserve nodes for "
            "your label, and you can"
        )
    else:
        return []
    return [f"{advice} keep a secret on chosen nodes with {confine}; see {MANUAL}"]


def _have_different_owners(owners: Iterable[frozenset[int]]) -> bool:
    """Return whether any two services belong to different owners.

    `owners` holds one set of owners per service. Each number stands for a team or deployer. Two
    sets count as different only if neither contains the other. So {1, 2} differs from {1, 3}, but
    not from {1}.
    """
    seen: set[frozenset[int]] = set()
    for current in owners:
        if any(current - other and other - current for other in seen):
            return True
        seen.add(current)
    return False


def _owners(everybody: Iterable[Principal], labels: Mapping[str, str]) -> frozenset[int]:
    """Return the indexes of the principals in `everybody` that control a service with `labels`."""
    return frozenset(
        i for i, party in enumerate(everybody) if in_reach(party, labels, Level.CONTROL)
    )
