"""A node reconnects after its service was moved to another node. It keeps the service's secret
files if a local program still uses them.
"""

import asyncio

import pytest

from strongroom.cluster.client.rollout_report import describe_left_behind
from strongroom.cluster.protocol.api import (
    exposure,
    nodes,
    previews,
    restrictions,
    rollouts,
    secrets,
    services,
    status,
)
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import Use
from tests.harness.polling import poll_until
from tests.harness.simulation.cluster import MANAGERS, NODES, simulate

DB, KEY = ReferenceDraft(source="db"), ReferenceDraft(source="key")
CONVERGE_S = 10


class Web:
    """Controls the service `web`, which has one replica, in tests of node failure. `home` is the
    node on which the replica starts, and `other` is the node that takes over when `home` goes down.
    """

    def __init__(self, cluster):
        self.cluster, self.send = cluster, cluster.send

    async def create(self):
        for name in ("db", "key"):
            await self.send(secrets.create_secret(name=name, body=SecretBytes(b"one")))
        draft = ServiceDraft(name="web", references=[DB, KEY], certificate=True)
        await self.send(services.create_service(body=draft))
        await asyncio.sleep(2)
        (self.home,) = self.read_files()
        return self

    def read_files(self, target="db"):
        paths = {node: self.cluster.path(node, "web", target) for node in NODES}
        return {node: path.read_bytes() for node, path in paths.items() if path.exists()}

    async def fail_over(self, home_use, other_use):
        await self.cluster.stop_agent(self.home)
        await poll_until(lambda: len(self.read_files()) >= 2, pause_s=1)
        (self.other,) = self.read_files().keys() - {self.home}
        self.cluster.uses = {(self.home, "web"): home_use, (self.other, "web"): other_use}

    async def start_home_node(self):
        self.cluster.start_agent(self.home)
        await asyncio.sleep(CONVERGE_S)

    async def update(self, references=(DB, KEY), **more):
        spec = ServiceDraft(name="web", references=references, certificate=True, **more)
        await self.send(services.update_service("web", body=services.ServiceUpdate(spec=spec)))
        await asyncio.sleep(CONVERGE_S)

    async def rotate(self, value):
        rotated = await self.send(secrets.rotate_secret("db", body=SecretBytes(value)))
        await asyncio.sleep(2)
        return rollouts.inspect_rollout(rotated["rollout"])

    async def list_findings(self, at="m1"):
        found = (await self.send(status.read_status(), at))["findings"]
        return [finding["why"] for finding in found if "service web" in finding["why"]]

    def list_removals(self):
        return [event.member for event in self.cluster.events if event.name == "mount.revoked"]


async def create_retained_files(cluster):
    web = await Web(cluster).create()
    await web.fail_over(Use.RUNNING, Use.UNKNOWN)
    await web.start_home_node()
    assert web.read_files().keys() == {web.home, web.other}
    return web


def test_service_moves_back_to_a_reconnected_node_that_still_runs_the_application(seed):
    async def story(cluster):
        web = await Web(cluster).create()
        for value in (b"two", b"three"):
            await web.fail_over(Use.RUNNING, Use.IDLE)
            progress = await web.rotate(value)
            assert f"programs on {web.home} may" in describe_left_behind(await web.send(progress))
            await web.start_home_node()
            assert describe_left_behind(await web.send(progress)) == ""
            assert web.read_files() == {web.home: value}
            assert await web.list_findings() == []
        assert web.home not in web.list_removals()

    simulate(story, seed)


@pytest.mark.parametrize("uses", [(Use.IDLE, Use.UNKNOWN), (Use.RUNNING, Use.RUNNING)])
def test_reconnected_node_deletes_unneeded_secret_files_of_a_service_that_moved_away(seed, uses):
    async def story(cluster):
        web = await Web(cluster).create()
        await web.fail_over(*uses)
        await web.start_home_node()
        assert web.read_files().keys() == {web.other}

    simulate(story, seed)


def test_secret_files_left_on_a_node_after_a_failover_survive_agent_and_manager_restarts(seed):
    async def story(cluster):
        web = await create_retained_files(cluster)
        await web.rotate(b"two")
        for name in MANAGERS:
            await cluster.restart(name, after_s=5)
        while True:
            await cluster.stop_agent(web.home)
            await web.start_home_node()
            if await cluster.find_manager_of(web.home) != await cluster.find_manager_of(web.other):
                break
        assert web.read_files() == {web.home: b"one", web.other: b"two"}
        for name in MANAGERS:
            (why,) = await web.list_findings(name)
            assert why.startswith(f"node {web.home} keeps the files")
        cluster.uses[web.other, "web"] = Use.IDLE
        await asyncio.sleep(CONVERGE_S)
        assert web.read_files() == {web.home: b"two"}
        assert web.home not in web.list_removals()

    simulate(story, seed)


def test_status_suggests_a_working_way_to_move_a_service_back_after_a_failover(seed):
    async def story(cluster):
        web = await Web(cluster).create()
        await web.fail_over(Use.UNKNOWN, Use.IDLE)
        await web.start_home_node()
        (why,) = await web.list_findings()
        await web.update(constraints=[why.split("'")[1]])
        await web.rotate(b"two")
        assert web.read_files() == {web.home: b"two"}
        assert web.list_removals() == [web.other]

    simulate(story, seed)


def test_service_update_also_applies_to_secret_files_left_on_a_node_after_a_failover(seed):
    async def story(cluster):
        web = await create_retained_files(cluster)
        await web.update([ReferenceDraft(source="db", on_lease_loss="wipe", lease_s=30.0)])
        await asyncio.sleep(40)
        assert web.read_files("key") == {}
        assert web.read_files().keys() == web.read_files("tls.key").keys() == {web.home, web.other}
        await cluster.stop_agent(web.home)
        with cluster.isolated(web.home):
            await web.start_home_node()
            await asyncio.sleep(25)
            assert web.read_files().keys() == {web.other}
        await asyncio.sleep(30)
        assert web.read_files().keys() == {web.other}
        cluster.uses[web.other, "web"] = Use.IDLE
        await asyncio.sleep(CONVERGE_S)
        assert web.read_files() == {web.home: b"one"}

    simulate(story, seed)


def test_evicting_a_node_wipes_secret_files_left_there_after_a_failover(seed):
    async def story(cluster):
        web = await create_retained_files(cluster)
        assert (await web.send(exposure.show_node_exposure(web.home)))["held"] == 2
        await web.send(exposure.evict_node(web.home, body=exposure.Eviction(rotate=True)))
        await asyncio.sleep(CONVERGE_S)
        assert web.read_files().keys() == {web.other}
        assert "db must be rotated" in str(await web.send(status.read_status()))
        assert await web.list_findings() == []

    simulate(story, seed)


def test_draining_or_restricting_a_node_deletes_secret_files_left_there_after_a_failover(seed):
    async def drain(web, is_on):
        change = nodes.NodeChange(availability="drain" if is_on else "active")
        await web.send(nodes.update_node(web.home, body=change))

    def change(text, is_on):
        return restrictions.RestrictionChange(
            **{"add" if is_on else "remove": [text]}, confirmed=True
        )

    async def reserve(web, is_on):
        await web.send(restrictions.update_reservation(web.home, body=change("team=red", is_on)))

    async def confine(web, is_on):
        body = change(f"node.name!={web.home}", is_on)
        await web.send(restrictions.update_confinement("db", body=body))

    async def constrain(web, is_on):
        await web.update(constraints=[f"node.name!={web.home}"] * is_on)

    async def story(cluster):
        web = await create_retained_files(cluster)
        for preview in (
            previews.preview_node(web.home, body=nodes.NodeChange(availability="drain")),
            restrictions.preview_reservation(web.home, body=change("team=red", is_on=True)),
            restrictions.preview_confinement(
                "db", body=change(f"node.name!={web.home}", is_on=True)
            ),
        ):
            assert [task["node"] for task in (await web.send(preview))["tasks"]] == [web.home]
        for restrict in (drain, reserve, confine, constrain):
            for is_on in (True, False):
                await restrict(web, is_on)
                await asyncio.sleep(2)
                assert web.read_files().keys() == {web.other}, restrict
                assert await web.list_findings() == []
            web.home = web.other
            await web.fail_over(Use.RUNNING, Use.UNKNOWN)
            await web.start_home_node()
            assert len(web.read_files()) == 2
        await web.update(replicas=0)
        assert web.read_files() == {}

    simulate(story, seed)


def test_removing_a_service_deletes_secret_files_left_on_a_node_after_a_failover(seed):
    async def story(cluster):
        web = await create_retained_files(cluster)
        await web.send(services.remove_service("web"))
        await asyncio.sleep(2)
        assert web.read_files() == {}

    simulate(story, seed)
