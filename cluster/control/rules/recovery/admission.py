"""Computes the changes to the store when an operator admits a node again. Pure.

There are two ways to admit a node. `node admit` accepts the node's existing certificate. A trust
token gets the node a new certificate. Either way, no other certificate is accepted for the node
afterwards.

A node is *ahead* if it has seen writes that the store lacks (see `nodes_ahead`). Admitting the
first such node also starts a new incarnation of the store, as a restore does.
"""

from collections.abc import Callable, Collection
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

import msgspec

from strongroom.cluster.control.rules.recovery import nodes_ahead
from strongroom.cluster.control.rules.recovery.restored import next_incarnation
from strongroom.cluster.pki.renewal import may_return
from strongroom.cluster.protocol.errors import SessionExpired
from strongroom.cluster.store.records.cluster import CLUSTER_ID, ClusterRecord, Outage
from strongroom.cluster.store.records.members import NodeRecord, NodeState
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import View

MIN_OUTAGE: Final = timedelta(minutes=15)
"""The shortest gap in the cluster's heartbeat that counts as an outage of the managers.

Nodes cannot renew their certificates during an outage.
"""


class NodeCertificate(NamedTuple):
    """The details of a certificate that are stored in a node's record."""

    serial: str
    key_digest: str
    not_after_s: float
    renewed_in: str = ""
    """The CA rotation step during which the certificate was issued, or "" if unknown."""


def admitted_node(node: NodeRecord, certificate: NodeCertificate) -> NodeRecord:
    """Return the node's record with `certificate` as its only valid certificate."""
    return msgspec.structs.replace(
        node,
        serials=(certificate.serial,),
        public_keys=(certificate.key_digest,),
        not_after=certificate.not_after_s,
        renewed_in=certificate.renewed_in,
        join=None,
    )


def accept_report(
    view: View, node: NodeRecord, now_s: float, draw_id: Callable[[], str]
) -> list[Step]:
    """Return the extra write steps for admitting a node that is ahead of the store.

    The steps mark the node's report (`nodes_ahead.Ahead`) as accepted. If necessary, they also
    start a new incarnation, whose random id comes from `draw_id`. For any other node, the list is
    empty.
    """
    report, replace = nodes_ahead.get_open_report(view, node), msgspec.structs.replace
    if report is None:
        return []
    stored, steps = view.cluster[CLUSTER_ID], list[Step]()
    cluster = before = stored.record
    if nodes_ahead.needs_incarnation(view, node):
        cluster = next_incarnation(view, now_s, draw_id(), is_complete=False)
        revert = nodes_ahead.Revert(str(cluster.incarnation), before.first_version)
        steps += [Replace(stored, cluster), nodes_ahead.write_revert(view, revert)]
    if (status := view.node_statuses.get_intact(node.id)) is not None:
        # Awaited from now on, so that no schedule replaces a file before the node has reported it.
        steps.append(Replace(status, replace(status.record, state=NodeState.UNKNOWN, since=now_s)))
    accepted = replace(report, first_version=cluster.first_version, admitted_at=now_s)
    return [*steps, nodes_ahead.write_report(view, node.id, accepted)]


def check_not_replaced(node: NodeRecord, own_serials: Collection[str]) -> None:
    """Raise SessionExpired if the node's certificate was replaced outside this session.

    A trust token can give a node a new key while a session with the old key is still open. That
    session must get nothing more, not even a renewal.

    `own_serials` holds the serial numbers of the session's certificates, including renewals. If it
    is empty, nothing is checked.
    """
    if own_serials and not any(serial in own_serials for serial in node.serials):
        raise SessionExpired("the node has another certificate now")


def trust_advice(name: str) -> str:
    """Return the advice for a node whose certificate is no longer accepted: use a trust token."""
    return (
        f"run `strongroom node trust {name} --output FILE`, and on the node `strongroom-agent "
        "trust --token-file FILE`"
    )


def with_current_outage(cluster: ClusterRecord, now_s: float) -> ClusterRecord:
    """Return the cluster record, with an outage added if the managers were down until now.

    Running managers regularly write a heartbeat to the record. If the last heartbeat is at least
    `MIN_OUTAGE` old, the time since then counts as an outage.
    """
    if not cluster.alive_at or now_s - cluster.alive_at < MIN_OUTAGE.total_seconds():
        return cluster
    outages = (*cluster.outages, Outage(cluster.alive_at, now_s))
    return msgspec.structs.replace(cluster, outages=outages)


def is_within_grace(cluster: ClusterRecord, not_after_s: float, now: datetime) -> bool:
    """Return whether a node may still renew a certificate with the expiry `not_after_s`.

    Renewal stays possible for a grace period after the expiry.
    """
    # After a restore or a correction of the clock, only the next heartbeat records the outage.
    outages = [
        (
            datetime.fromtimestamp(outage.started_at, UTC),
            datetime.fromtimestamp(outage.ended_at, UTC),
        )
        for outage in with_current_outage(cluster, now.timestamp()).outages
    ]
    expired_at = datetime.fromtimestamp(not_after_s, UTC)
    return may_return(expired_at, outages, now, timedelta(seconds=cluster.return_grace_s))
