"""Template filters added after release 0.2.0 are refused until the store is upgraded to format
version 3.
"""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from strongroom.cluster.control.operations.upgrade import ALIVE_PREFIX, Upgrade, liveness_value
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.seal.keyring import FORMAT_2
from tests.harness.components.stores import StoreFixture, open_sqlite_store
from tests.unit.control.lab import MANAGER, ControlLab
from tests.unit.control.operations.templates import create_template


@pytest.fixture
async def stores(tmp_path: Path, seed: int) -> AsyncIterator[StoreFixture]:
    async with open_sqlite_store(tmp_path, seed, FORMAT_2) as lab:
        yield lab


@pytest.mark.parametrize("word", [b"toml", b"postgresql-password | url"])
async def test_new_template_filter_is_refused_until_a_cluster_upgrade_is_finished(
    lab: ControlLab, word: bytes
) -> None:
    await create_template(lab, b'a = {{ secret "pw" | json }}', "released")
    text = b'a = {{ secret "pw" | %s }}' % word
    with pytest.raises(Conflict, match="strongroom upgrade finish"):
        await create_template(lab, text, "new")
    assert lab.view.config_by_name("new") is None
    await lab.store.engine.campaign(ALIVE_PREFIX + MANAGER, liveness_value(ManagerId(MANAGER)), 60)
    await Upgrade(lab.requests).finish(lab.context())
    await create_template(lab, text, "new")
    assert lab.view.config_by_name("new") is not None
