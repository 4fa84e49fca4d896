"""Handles a node whose certificate is signed by the cluster, but is missing from the store.

Such a node is refused a session. It may simply be waiting for admission after a restore. Or the
record of its certificate may have been lost, as in a revert to a snapshot.

The manager notes the node's certificate and list of files. They help an admin decide whether to
admit the node.
"""

import asyncio
from contextlib import suppress
from typing import Final

from strongroom.cluster.control.rules.recovery import nodes_ahead
from strongroom.cluster.control.rules.recovery.admission import NodeCertificate, trust_advice
from strongroom.cluster.dispatcher.connection import AgentConnection
from strongroom.cluster.dispatcher.sessions import SessionParts
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import ClusterError, Reason, Unauthenticated
from strongroom.cluster.protocol.ids import Incarnation, NodeId

HELLO_TIMEOUT_S: Final = 2.0
"""How long to wait for the Hello message of an agent that is being refused.

The timeout is short, because agents send Hello as soon as they connect.
"""
NOT_ACCEPTED: Final = (
    "this node's certificate is not accepted; after a restore or recovery, run "
    f"`strongroom node admit NAME`; otherwise {trust_advice('NAME')}"
)


async def hear_refused(
    parts: SessionParts,
    node_id: NodeId,
    presented: NodeCertificate,
    connection: AgentConnection,
    address: str,
) -> Unauthenticated:
    """Collect information from a node that is refused a session, and return the error for it.

    For a known node, the manager notes its certificate (`presented`) and its network address. If
    the node may need to be admitted, the manager also asks for its list of files. The node is
    suspended if its certificate proves that a renewal is missing from the store.
    """
    view = parts.store.view
    stored = view.nodes.get(node_id)
    if stored is None:
        await parts.store.barrier()  # it may have just joined at another manager
        is_unknown = view.nodes.get(node_id) is None
        return Unauthenticated(nodes_ahead.UNKNOWN_NODE if is_unknown else NOT_ACCEPTED)
    parts.renewal.note_waiting(node_id, presented, address)
    if stored.record.waits or presented.not_after_s > stored.record.not_after:
        with suppress(TimeoutError, ClusterError):
            hello = await asyncio.wait_for(connection.receive(), HELLO_TIMEOUT_S)
            if isinstance(hello, wire.Hello):
                if not (stored.record.waits or _obeys_later_incarnation(parts, node_id, hello)):
                    await parts.renewal.suspend_if_renewed(node_id, presented)
                await parts.presence.lost.receive_unadmitted(node_id, connection, hello)
    node = (view.nodes.get(node_id) or stored).record
    is_ahead = nodes_ahead.get_open_report(view, node) is not None
    message = nodes_ahead.explain_report(node.name) if is_ahead else NOT_ACCEPTED
    return Unauthenticated(message, reason=Reason.NOT_ADMITTED)


def _obeys_later_incarnation(parts: SessionParts, node_id: NodeId, hello: wire.Hello) -> bool:
    """Return whether the node has been connected to a newer copy of this cluster.

    For example, a backup was restored on other machines, and the node got its certificate there.
    """
    if hello.highest is None:
        return False
    obeyed = Incarnation(hello.highest.counter, hello.highest.unique)
    parts.presence.note_incarnation(node_id, obeyed)
    return not parts.store.incarnation.supersedes(obeyed)
