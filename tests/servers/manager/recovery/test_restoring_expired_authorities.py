"""A store and its backups still open after ten years, when the intermediate CAs have expired."""

from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from strongroom.cluster.control.issuing import authority_ends, trust_bundle
from strongroom.cluster.protocol.errors import Conflict
from tests.harness.fakes.clock import ManualClock
from tests.servers.manager.admitting import build_certificate
from tests.servers.manager.initialised_cluster import initialise_cluster
from tests.servers.manager.lifecycles import run_manager
from tests.servers.manager.restoring import (
    build_request,
    config,
    read_values,
    restore,
    upload_backup,
)
from tests.unit.backup.lab import BackupLab

__all__ = ["config"]


@pytest.fixture
async def lab(tmp_path: Path, seed: int, days: int) -> AsyncIterator[BackupLab]:
    """A cluster that was initialised `days` days ago."""
    (tmp_path / "old").mkdir()
    clock = ManualClock(datetime.now(UTC) - timedelta(days=days))
    async with initialise_cluster(tmp_path / "old", clock, seed) as cluster:
        yield BackupLab(cluster, tmp_path)


def build_request_for(lab: BackupLab):
    return build_request(unlock_key=lab.founded.unlock_key.text().reveal().decode())


@pytest.mark.parametrize("days", [3_655])
async def test_unlock_and_restore_renew_expired_intermediate_cas_under_the_same_root_ca(
    lab: BackupLab, config
) -> None:
    await lab.add_secret("db", b"one")
    backup, view = (await lab.create()).read_bytes(), lab.founded.store.view
    roots, now = trust_bundle(view).roots, datetime.now(UTC)
    lab.founded.clock.jump(now)
    await build_certificate(lab.founded).ensure_fresh()
    assert all(ends > now for _, ends in authority_ends(view))
    async with run_manager(config) as manager:
        await upload_backup(manager, backup)
        await restore(manager, build_request_for(lab))
        restored = manager.serving().store.view
        assert all(ends > now for _, ends in authority_ends(restored))
        assert trust_bundle(restored).roots == roots
        assert read_values(manager) == {"db": b"one"}


@pytest.mark.parametrize("days", [7_305])
async def test_restore_with_an_expired_root_ca_suggests_the_new_authorities_flag(
    lab: BackupLab, config
):
    async with run_manager(config) as manager:
        await upload_backup(manager, (await lab.create()).read_bytes())
        with pytest.raises(Conflict, match=r"root CA .* has expired.* --new-authorities"):
            await restore(manager, build_request_for(lab))
