"""A node that an earlier release evicted stays evicted, and one that it removed does not."""

import msgspec

from strongroom.cluster.manager.storage.upgrading import upgrade_store


async def test_only_the_node_whose_eviction_exposed_a_value_is_marked(lab):
    async def join_and_remove(name):
        node_id = await lab.join(name)
        await lab.nodes.remove(lab.context(), name)
        lab.clock.advance(10)
        return node_id

    await lab.create_secret("db", b"first")
    earlier, other, evicted = [await join_and_remove(name) for name in ("n1", "n2", "n1")]
    secret = lab.view.secret_by_name("db").record
    exposed = msgspec.structs.replace(secret.primary, exposed_at=lab.clock.now_s(), exposed_by="n1")
    await lab.write(msgspec.structs.replace(secret, versions=(exposed,)))
    lab.clock.advance(10)
    later = await join_and_remove("n1")
    for _ in range(2):
        await upgrade_store(lab.store, "m1", lab.clock.now_s())
        marked = [
            lab.view.nodes[node].record.is_evicted for node in (earlier, other, evicted, later)
        ]
        assert marked == [False, False, True, False]
