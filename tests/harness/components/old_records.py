"""Puts a store into the state in which an earlier release would have left it.

`tests/vectors` has what those releases really stored. These helpers let a test choose the records.
"""

import dataclasses

import msgspec
from msgspec.structs import replace

from strongroom.cluster.control.rules.conversions.parked_rights import PARKED_KEYS_ID, ParkedKeys
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NameRecord, name_id
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Remove, Replace, Write


async def lower_format(store: SealedStore, number: int) -> None:
    await store.replace_keyring(dataclasses.replace(store.keyring, format=number))


def encode_parked(content: object) -> str:
    """Encode rights as format 2 stored them in a name record."""
    return msgspec.json.encode(content, enc_hook=SecretBytes.reveal).decode()


async def park_rights(store: SealedStore) -> None:
    """Move the memberships and keys that wait for admission to where format 2 kept them."""
    view = store.view
    for stored in list(view.teams.values()):
        team = stored.record
        parked = {
            "created_at": team.created_at,
            "members": team.waiting_members,
            "groups": team.waiting_groups,
        }
        name = NameRecord(
            id=name_id(Kind.CLUSTER, f"waiting-team/{team.id}"), owner=encode_parked(parked)
        )
        emptied = replace(team, waiting_members={}, waiting_groups={})
        await store.commit(Write((Replace(stored, emptied), Create(name))))

    def park_keys(view):
        cluster = view.cluster[CLUSTER_ID]
        waiting = [key for key in view.recovery_keys.values() if key.record.waiting]
        keys = ParkedKeys(cluster.record.waiting_unlock_keys, tuple(key.record for key in waiting))
        name = NameRecord(id=PARKED_KEYS_ID, owner=encode_parked(keys))
        emptied = replace(cluster.record, waiting_unlock_keys=())
        return Write((Replace(cluster, emptied), Create(name), *map(Remove, waiting)))

    await store.update(park_keys)
