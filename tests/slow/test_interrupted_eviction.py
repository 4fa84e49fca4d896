"""An eviction rotates first, marks before it rotates, and survives a crash at any of its steps."""

from pathlib import Path

import pytest

from strongroom.cluster.control.operations import nodes
from strongroom.cluster.control.operations.nodes import Evictions
from strongroom.cluster.protocol.api.exposure import Eviction
from tests.property.mortal_manager import CrashableCluster, Fuse
from tests.unit.control.operations.rotating import FakeRotations, add_schedule

ROTATABLE, OTHERS = {"db", "token"}, {"key", "licence"}


async def evict(cluster: CrashableCluster) -> None:
    lab = cluster.lab
    evictions = Evictions(lab.requests, lab.nodes, FakeRotations(lab))
    await evictions.evict(lab.context(), "n1", Eviction())


def read_progress(cluster: CrashableCluster) -> tuple[set[str], dict[str, int]]:
    """Return the names of the marked secrets, and how often each rotated secret was rotated."""
    secrets = [stored.record for stored in cluster.lab.view.secrets.values()]
    marked = {s.name for s in secrets if any(v.exposed_by == "n1" for v in s.versions)}
    return marked, {s.name: s.primary.number - 1 for s in secrets if s.primary.number > 1}


async def test_eviction_keeps_its_order_and_is_completed_after_a_crash_at_any_step(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nodes, "SECRETS_PER_WRITE", 1)
    original = await CrashableCluster.create(tmp_path / "original", seed)
    await original.start_manager()
    lab = original.lab
    for name in ("token", "licence"):
        await lab.create_secret(name, name.encode())
    await lab.create_service("blue", "token", "licence", is_global=True, uid=31_000)
    await lab.run_rounds(lab.duty())
    for name in ROTATABLE:
        await add_schedule(lab, name)
    await original.deliver("n1")
    await original.kill_manager()
    step, has_ended = 0, False
    while not has_ended:
        cluster = original.copy_to(tmp_path / f"crash-{step}")
        cluster.lives = original.lives  # each manager needs an audit chain of its own
        try:
            await cluster.start_manager(Fuse(step))
            has_ended = await cluster.attempt(evict(cluster))
            await cluster.start_manager()
            marked, rotated = read_progress(cluster)
            assert rotated.keys() <= marked, f"rotated without a mark at step {step}"
            if marked & OTHERS:
                assert rotated.keys() == ROTATABLE, f"a rotation had to wait at step {step}"
            await evict(cluster)
            assert read_progress(cluster) == (ROTATABLE | OTHERS, dict.fromkeys(ROTATABLE, 1))
            assert len(cluster.lab.view.exposed_values) == len(ROTATABLE | OTHERS)
        finally:
            await cluster.kill_manager()
        step += 1
    assert step > 2 * len(ROTATABLE | OTHERS), "each write is a step before and after its commit"
