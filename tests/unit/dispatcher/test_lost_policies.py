"""A signing policy that only a node has holds there until the store has it too."""

from contextlib import asynccontextmanager

import msgspec
import pytest

from strongroom.cluster.manager.reporting.rights_findings import lost_policies
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.protocol import wire
from tests.unit.control.lab import ADMIN, DEPLOYER
from tests.unit.control.restored_lab import begin_incarnation
from tests.unit.dispatcher.deliveries import next_change
from tests.unit.dispatcher.lab import hello_of
from tests.unit.dispatcher.signing_lab import OLD, SigningLab


@pytest.fixture
async def signing(lab, tmp_path):
    signing = await SigningLab(lab, tmp_path).initialise()
    await signing.sign("rita", OLD)
    await begin_incarnation(lab, is_restore=False)
    return signing


@asynccontextmanager
async def reporting(signing, *policies):
    """Open a session in which the node reports policies; yield it and the policy that it gets."""
    hello = msgspec.structs.replace(
        hello_of(envelope_keys=NodeKeys.generate(signing.node_id).public_keys()),
        capabilities=(wire.SIGNED_IMAGES, wire.INVENTORY),
    )
    async with signing.lab.talk(signing.node_id, hello=hello) as talk:
        talk.link.say(wire.Inventory((), is_last=True, policies=policies))
        snapshot = await talk.link.next(wire.Snapshot)
        await talk.carry_out(snapshot)
        yield talk, snapshot.services[0].signing


async def test_lost_policy_holds_and_is_reported_until_it_is_set_again(lab, signing):
    async with reporting(signing, wire.HeldPolicy("db", ("release",), "lost")) as (talk, policy):
        release = wire.TeamSignatures("release", (OLD,), (), is_complete=False)
        assert policy == wire.SigningPolicy((release,), incarnation="lost")
        (finding,) = (one["why"] for one in lost_policies(ADMIN, lab.presence.lost))
        assert "on n1; set it again with `strongroom service update db --signed-by rel" in finding
        assert list(lost_policies(DEPLOYER, lab.presence.lost)) == []
        await signing.require("secret", "password", "release")
        assert (await next_change(talk)).signing.incarnation == lab.store.incarnation.unique
        await signing.require("secret", "password", remove=("release",))
        assert (await next_change(talk)).signing is None
        assert list(lost_policies(ADMIN, lab.presence.lost)) == []


async def test_policy_that_this_store_removed_or_a_malformed_one_does_not_hold(lab, signing):
    removed = wire.HeldPolicy("db", ("release",), lab.store.incarnation.unique)
    async with reporting(signing, removed, wire.HeldPolicy("db", ("\x1b[2J",), "lost")) as session:
        assert session[1] is None
