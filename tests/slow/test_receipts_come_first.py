"""Every secret version that a manager delivers has a stored delivery record, no matter when the
manager crashes.

One test crashes the manager at each step of a fixed scenario; the other uses random scenarios.
"""

import asyncio
import tempfile
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from strongroom.cluster.control.rules.delivery.receipts import held_versions, is_live
from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.protocol.api.exposure import Eviction
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.ids import NodeId, SecretId, VersionNumber
from strongroom.cluster.store.records.members import Availability
from tests.property.mortal_manager import NODES, SECRETS, CrashableCluster, Fuse
from tests.unit.control.lab import AUDITOR

Action = Callable[[CrashableCluster], Coroutine[None, None, object]]


async def rotate(world: CrashableCluster, name: str) -> None:
    await world.lab.rotate(name, b"another")


async def set_availability(world: CrashableCluster, name: str, to: Availability) -> None:
    """Drain or reactivate a node, ignoring the error if the node was evicted."""
    try:
        await world.lab.nodes.update(world.lab.context(), name, NodeChange(availability=to.value))
    except ClusterError:
        return
    await world.lab.run_rounds(world.lab.duty())


async def evict(world: CrashableCluster, name: str) -> None:
    await world.lab.evictions.evict(world.lab.context(), name, Eviction(rotate=True))


def build_actions() -> dict[str, Action]:
    """Return the actions from which crash scenarios are built, such as rotating a secret or
    evicting a node. The keys are names such as "evict n1".
    """
    actions: dict[str, Action] = {}
    for name in SECRETS:
        actions[f"rotate {name}"] = partial(rotate, name=name)
    for name in NODES:
        actions[f"deliver {name}"] = partial(CrashableCluster.deliver, name=name)
        actions[f"issue {name}"] = partial(CrashableCluster.issue, name=name)
        actions[f"drain {name}"] = partial(set_availability, name=name, to=Availability.DRAIN)
        actions[f"take {name}"] = partial(set_availability, name=name, to=Availability.ACTIVE)
        actions[f"evict {name}"] = partial(evict, name=name)
    return actions


ACTIONS = build_actions()


async def check_receipts(world: CrashableCluster) -> None:
    """Assert that the store has a delivery record for every secret version sent to a node."""
    view = world.lab.view
    for node_id, secret_id, version in world.delivered:
        held = held_versions(view, NodeId(node_id))
        assert version in held.get(SecretId(secret_id), ()), (node_id, secret_id, version)
        rows = (await world.lab.exposure.of_node(AUDITOR, node_id))["receipts"]
        assert isinstance(rows, list)
        assert any((row["secret_id"], row["version"]) == (secret_id, version) for row in rows)


def check_exposure_marks(world: CrashableCluster, evicted: Sequence[str]) -> None:
    """Assert that every live secret version that was sent to an evicted node is flagged as
    compromised.
    """
    ids = {world.node_id(name) for name in evicted}
    for node_id, secret_id, version in world.delivered:
        stored = world.lab.view.secrets.get(SecretId(secret_id))
        assert stored is not None
        number = VersionNumber(version)
        if node_id in ids and is_live(stored.record, number):
            found = versions.find(stored.record, number)
            assert found is not None
            assert found.exposed_at is not None


async def play_story(
    world: CrashableCluster, story: Sequence[str], deaths: Sequence[int | None]
) -> int:
    """Run the actions named in `story`. Whenever the manager crashes, restart it, check that every
    delivery of a secret is recorded, and retry the action.

    A step is one operation of the manager, such as a transaction or a message. `deaths` lists, for
    each start of the manager, the number of the step at which it crashes. Return the number of
    steps since its last start.
    """
    left = list(deaths)
    await world.start_manager(Fuse(left.pop(0)) if left else None)
    for action in story:
        while not await world.attempt(ACTIONS[action](world)):
            await world.start_manager(Fuse(left.pop(0)) if left else None)
            await check_receipts(world)
        await check_receipts(world)
    return len(world.fuse.steps)


STORY = (
    "deliver n1",
    "rotate db",
    "deliver n1",
    "issue n2",
    "drain n1",
    "take n1",
    "deliver n1",
    "evict n1",
)


@pytest.mark.threat("T-34")
@pytest.mark.parametrize("stride", [4, pytest.param(1, marks=pytest.mark.long)])
async def test_every_secret_delivery_is_recorded_despite_a_manager_crash_at_any_step(
    tmp_path: Path, seed: int, stride: int
) -> None:
    """If a crash let a secret reach a node unrecorded, evicting that node would not flag the secret
    as compromised.

    To save time, the quick variant crashes the manager only at every fourth step, from a random
    offset.
    """
    template = await CrashableCluster.create(tmp_path / "template.db", seed)
    clean = template.copy_to(tmp_path / "clean.db")
    steps = await play_story(clean, STORY, ())
    names = list(clean.fuse.steps)
    assert {"transact", "answer", "barrier", "Values", "Snapshot"} <= set(names)
    assert len(clean.delivered) >= 4, "values did leave the manager"
    await clean.kill_manager()
    for at in range(seed % stride, steps, stride):
        world = template.copy_to(tmp_path / "world.db")
        await play_story(world, STORY, (at,))
        assert world.lives == 2, names[at]
        check_exposure_marks(world, ["n1"])
        await world.kill_manager()


STORIES = st.lists(st.sampled_from(sorted(ACTIONS)), min_size=3, max_size=10)
DEATHS = st.lists(st.integers(0, 40), max_size=4)


@dataclass
class Template:
    """A cluster that is created once and copied for each Hypothesis example."""

    world: CrashableCluster
    directory: Path


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Template:
    directory = tmp_path_factory.mktemp("worlds")
    return Template(asyncio.run(CrashableCluster.create(directory / "template.db", 7)), directory)


@pytest.mark.threat("T-34")
@settings(max_examples=8)
@given(story=STORIES, deaths=DEATHS)
def test_every_secret_delivery_is_recorded_despite_random_manager_crashes(
    template: Template, story: list[str], deaths: list[int]
) -> None:
    async def play() -> None:
        with tempfile.TemporaryDirectory() as directory:
            world = template.world.copy_to(Path(directory) / "world.db")
            await play_story(world, story, deaths)
            check_exposure_marks(
                world, [action.split()[1] for action in story if "evict" in action]
            )
            await world.kill_manager()

    asyncio.run(play())
