"""A signing policy that the store lost stays in force on the node that reports it."""

from contextlib import asynccontextmanager

import pytest

from strongroom.cluster.manager.reporting.rights_findings import lost_policies
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.protocol import wire
from tests.unit.control.lab import ADMIN, DEPLOYER
from tests.unit.control.restored_lab import begin_incarnation
from tests.unit.dispatcher.deliveries import receive_changed_service
from tests.unit.dispatcher.lab import build_hello
from tests.unit.dispatcher.signing_lab import OLD, SigningLab


@pytest.fixture
async def signing(lab, tmp_path):
    signing = await SigningLab(lab, tmp_path).initialise()
    await signing.sign("rita", OLD)
    await begin_incarnation(lab, is_restore=False)
    return signing


@asynccontextmanager
async def report_policies(signing, *policies):
    """Connect an agent that tells the manager which image signing policies it already has.

    Yield the agent, and the signing policy that the manager then sends for its service.
    """
    keys = NodeKeys.generate(signing.node_id).public_keys()
    hello = build_hello(envelope_keys=keys, checks_images=True)
    listed = wire.Inventory((), is_last=True, policies=policies)
    async with signing.lab.connect_agent(signing.node_id, hello=hello, inventory=listed) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        await agent.acknowledge(snapshot)
        yield agent, snapshot.services[0].signing


async def test_node_keeps_an_image_signing_policy_that_is_missing_from_the_restored_store(
    lab, signing
):
    async with report_policies(signing, wire.HeldPolicy("db", ("release",), "lost")) as (
        agent,
        policy,
    ):
        release = wire.TeamSignatures("release", (OLD,), (), is_complete=False)
        assert policy == wire.SigningPolicy((release,), incarnation="lost")
        (finding,) = (finding["why"] for finding in lost_policies(ADMIN, lab.presence.lost))
        assert "on n1; set it again with `strongroom service update db --signed-by rel" in finding
        assert list(lost_policies(DEPLOYER, lab.presence.lost)) == []
        await signing.require("secret", "password", "release")
        assert (
            await receive_changed_service(agent)
        ).signing.incarnation == lab.store.incarnation.unique
        await signing.require("secret", "password", remove=("release",))
        assert (await receive_changed_service(agent)).signing is None
        assert list(lost_policies(ADMIN, lab.presence.lost)) == []


async def test_node_cannot_reinstate_a_removed_or_malformed_image_signing_policy(lab, signing):
    removed = wire.HeldPolicy("db", ("release",), lab.store.incarnation.unique)
    async with report_policies(
        signing, removed, wire.HeldPolicy("db", ("\x1b[2J",), "lost")
    ) as session:
        assert session[1] is None
