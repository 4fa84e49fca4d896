"""Finds the secrets that given nodes have never received. This module does no I/O.

Receipts show which secrets a node has received, including those it has since deleted. The node's
own reports are used too, because a restore can lose receipts.

Calling code must check that the operator is allowed to list all secrets.
"""

from collections.abc import Sequence
from itertools import chain, islice
from typing import Final

from strongroom.cluster.control.rules.recovery.restored import may_lack_receipts
from strongroom.cluster.protocol.api.topology import NotGiven
from strongroom.cluster.protocol.ids import SecretId
from strongroom.cluster.store.records.members import NodeRecord
from strongroom.cluster.store.view import View

NAMED: Final = 4
"""The maximum number of secrets to list by name. The rest are only counted."""


def find_given(view: View, node: NodeRecord) -> set[str]:
    """Return the ids of the secrets and configs that a node is known to have received."""
    status = view.node_statuses.get(node.id)
    reported = (lost.secret_id for lost in (status.record.lost if status else ()))
    recorded = (receipt.secret_id for receipt in view.scan_receipts("node", node.id))
    return {*recorded, *reported}


def find_not_given(view: View, nodes: Sequence[NodeRecord], chosen: SecretId | None) -> NotGiven:
    """Count the secrets that none of `nodes` received, and list the first few by name.

    The secret that the user has highlighted (`chosen`) sorts before the others.
    """
    given = {secret_id for node in nodes for secret_id in find_given(view, node)}
    others = (stored for stored in view.secrets.by_name() if stored.record.id != chosen)
    ordered = chain([view.secrets[chosen]] if chosen else [], others)
    names = (stored.record.name for stored in ordered if stored.record.id not in given)
    return {
        "names": list(islice(names, NAMED)),
        "found": len(view.secrets) - sum(secret_id in view.secrets for secret_id in given),
        "incomplete": any(may_lack_receipts(view, node.created_at) for node in nodes),
    }
