"""Puts a store into the state that it has after a restore or a quorum recovery."""

from types import SimpleNamespace

import msgspec

from strongroom.cluster.manager.storage.migration import NewIncarnation
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.cluster import CLUSTER_ID, FormerAuthorities
from strongroom.cluster.store.steps import Write
from tests.unit.control.lab import MANAGER, ControlLab


async def begin_incarnation(
    lab: ControlLab, *, is_restore: bool = True, is_complete: bool = False
) -> None:
    """Simulate that the cluster's store was just restored from a backup, so every node needs an
    admin's approval to work again. With `is_restore=False`, simulate a quorum recovery or store
    migration instead, after which nodes need no approval.
    """
    cluster = lab.view.cluster[CLUSTER_ID].record
    await lab.write(msgspec.structs.replace(cluster, created_at=lab.clock.now_s()))
    lab.clock.advance(10)
    for node in list(lab.view.nodes.values()) if is_restore else ():
        await lab.write(msgspec.structs.replace(node.record, serials=()))
    new = NewIncarnation(
        SimpleNamespace(manager_id=MANAGER), "", lab.clock, lab.entropy, is_complete, is_restore
    )
    await new.begin_in(lab.store, lambda _view, steps: Write(tuple(steps)))
    lab.clock.advance(2)


async def admit(lab: ControlLab, node_id: NodeId) -> None:
    """Record that an admin has allowed a node to work again after a restore."""
    await lab.write(msgspec.structs.replace(lab.view.nodes[node_id].record, serials=("1",)))


FORMER = FormerAuthorities(
    replaced_at=1.0,
    as_of=0.0,
    incarnation_counter=0,
    incarnation_unique="",
    last_links={},
    checkpoint_number=0,
    checkpoint_digest=b"",
    control=(),
    root_key_ids=(),
    index_key=SecretBytes(b""),
)
"""An entry for `former_authorities`, which records that a restore replaced the authorities."""
