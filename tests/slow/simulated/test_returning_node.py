"""A node is down until its task has moved, and returns with or without its program."""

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
from tests.harness.simulation.cluster import MANAGERS, NODES, simulate

DB, KEY = ReferenceDraft(source="db"), ReferenceDraft(source="key")
SETTLE_S = 10


class Web:
    """A service with one replica, first on `home`."""

    def __init__(self, cluster):
        self.cluster, self.send = cluster, cluster.send

    async def create(self):
        for name in ("db", "key"):
            await self.send(secrets.create_secret(name=name, body=SecretBytes(b"one")))
        draft = ServiceDraft(name="web", references=[DB, KEY], certificate=True)
        await self.send(services.create_service(body=draft))
        await asyncio.sleep(2)
        (self.home,) = self.files()
        return self

    def files(self, target="db"):
        paths = {node: self.cluster.path(node, "web", target) for node in NODES}
        return {node: path.read_bytes() for node, path in paths.items() if path.exists()}

    async def leave(self, home_use, other_use):
        await self.cluster.stop_agent(self.home)
        while len(self.files()) < 2:  # noqa: ASYNC110  # files send no event
            await asyncio.sleep(1)
        (self.other,) = self.files().keys() - {self.home}
        self.cluster.uses = {(self.home, "web"): home_use, (self.other, "web"): other_use}

    async def come_back(self):
        self.cluster.start_agent(self.home)
        await asyncio.sleep(SETTLE_S)

    async def update(self, references=(DB, KEY), **more):
        spec = ServiceDraft(name="web", references=references, certificate=True, **more)
        await self.send(services.update_service("web", body=services.ServiceUpdate(spec=spec)))
        await asyncio.sleep(SETTLE_S)

    async def rotate(self, value):
        rotated = await self.send(secrets.rotate_secret("db", body=SecretBytes(value)))
        await asyncio.sleep(2)
        return rollouts.inspect_rollout(rotated["rollout"])

    async def findings(self, at="m1"):
        found = (await self.send(status.read_status(), at))["findings"]
        return [one["why"] for one in found if "service web" in one["why"]]

    def removals(self):
        return [one.member for one in self.cluster.events if one.name == "mount.revoked"]


async def keeping(cluster):
    web = await Web(cluster).create()
    await web.leave(Use.RUNNING, Use.UNKNOWN)
    await web.come_back()
    assert web.files().keys() == {web.home, web.other}
    return web


def test_task_returns_to_its_program_each_time(seed):
    async def story(cluster):
        web = await Web(cluster).create()
        for value in (b"two", b"three"):
            await web.leave(Use.RUNNING, Use.IDLE)
            progress = await web.rotate(value)
            assert f"programs on {web.home} may" in describe_left_behind(await web.send(progress))
            await web.come_back()
            assert describe_left_behind(await web.send(progress)) == ""
            assert web.files() == {web.home: value}
            assert await web.findings() == []
        assert web.home not in web.removals()

    simulate(story, seed)


@pytest.mark.parametrize("uses", [(Use.IDLE, Use.UNKNOWN), (Use.RUNNING, Use.RUNNING)])
def test_files_go_without_a_program_or_after_a_takeover(seed, uses):
    async def story(cluster):
        web = await Web(cluster).create()
        await web.leave(*uses)
        await web.come_back()
        assert web.files().keys() == {web.other}

    simulate(story, seed)


def test_kept_files_outlast_restarts_and_two_managers_settle_them(seed):
    async def story(cluster):
        web = await keeping(cluster)
        await web.rotate(b"two")
        for name in MANAGERS:
            await cluster.restart(name, after_s=5)
        while True:
            await cluster.stop_agent(web.home)
            await web.come_back()
            if await cluster.manager_of(web.home) != await cluster.manager_of(web.other):
                break
        assert web.files() == {web.home: b"one", web.other: b"two"}
        for name in MANAGERS:
            (why,) = await web.findings(name)
            assert why.startswith(f"node {web.home} keeps the files")
        cluster.uses[web.other, "web"] = Use.IDLE
        await asyncio.sleep(SETTLE_S)
        assert web.files() == {web.home: b"two"}
        assert web.home not in web.removals()

    simulate(story, seed)


def test_operator_moves_the_task_back_as_status_says(seed):
    async def story(cluster):
        web = await Web(cluster).create()
        await web.leave(Use.UNKNOWN, Use.IDLE)
        await web.come_back()
        (why,) = await web.findings()
        await web.update(constraints=[why.split("'")[1]])
        await web.rotate(b"two")
        assert web.files() == {web.home: b"two"}
        assert web.removals() == [web.other]

    simulate(story, seed)


def test_kept_files_follow_a_detachment_and_a_new_lease(seed):
    async def story(cluster):
        web = await keeping(cluster)
        await web.update([ReferenceDraft(source="db", on_lease_loss="wipe", lease_s=30.0)])
        await asyncio.sleep(40)
        assert web.files("key") == {}
        assert web.files().keys() == web.files("tls.key").keys() == {web.home, web.other}
        await cluster.stop_agent(web.home)
        with cluster.isolated(web.home):
            await web.come_back()
            await asyncio.sleep(25)
            assert web.files().keys() == {web.other}
        await asyncio.sleep(30)
        assert web.files().keys() == {web.other}
        cluster.uses[web.other, "web"] = Use.IDLE
        await asyncio.sleep(SETTLE_S)
        assert web.files() == {web.home: b"one"}

    simulate(story, seed)


def test_kept_files_count_as_held_and_go_with_an_eviction(seed):
    async def story(cluster):
        web = await keeping(cluster)
        assert (await web.send(exposure.show_node_exposure(web.home)))["held"] == 2
        await web.send(exposure.evict_node(web.home, body=exposure.Eviction(rotate=True)))
        await asyncio.sleep(SETTLE_S)
        assert web.files().keys() == {web.other}
        assert "db must be rotated" in str(await web.send(status.read_status()))
        assert await web.findings() == []

    simulate(story, seed)


def test_each_restriction_takes_kept_files_for_good(seed):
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
        web = await keeping(cluster)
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
                assert web.files().keys() == {web.other}, restrict
                assert await web.findings() == []
            web.home = web.other
            await web.leave(Use.RUNNING, Use.UNKNOWN)
            await web.come_back()
            assert len(web.files()) == 2
        await web.update(replicas=0)
        assert web.files() == {}

    simulate(story, seed)


def test_kept_files_go_with_their_service(seed):
    async def story(cluster):
        web = await keeping(cluster)
        await web.send(services.remove_service("web"))
        await asyncio.sleep(2)
        assert web.files() == {}

    simulate(story, seed)
