"""Helpers that run and initialise a manager in the test's process."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from strongroom.cluster.config import Config
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.lifecycle import Lifecycle, State
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.api.admin import InitRequest
from tests.harness.network.ports import find_free_ports


@pytest.fixture
def config(tmp_path: Path) -> Config:
    api, join, peer = (Address("127.0.0.1", port) for port in find_free_ports(3))
    data_dir, run_dir = tmp_path / "data", tmp_path / "run"
    for directory in (data_dir, run_dir):
        directory.mkdir(mode=0o700)
    return Config("m1", "127.0.0.1", data_dir, run_dir, api, join, peer)


@asynccontextmanager
async def run_manager(config: Config) -> AsyncIterator[Lifecycle]:
    """Yield a manager that runs in the test's process, and stop it when the `with` block ends."""
    manager = Lifecycle(config, Clock(), Entropy())
    try:
        yield manager
    finally:
        await manager.stop()


def is_in_state(manager: Lifecycle, state: State) -> bool:
    """Return whether a manager is in `state`.

    An inline `manager.state is state` would make mypy assume that the state never changes.
    """
    return manager.state is state


def build_init_request(unlock_key: str, /, **changes: object) -> InitRequest:
    request = InitRequest(
        unlock_key=unlock_key,
        engine="sqlite",
        trust_domain="test.strongroom",
        operator="ada",
        csr=make_csr(new_key()),
    )
    return InitRequest(**vars(request) | changes)


async def init_and_stop(config: Config) -> str:
    """Initialise a cluster, stop the manager, and return the unlock key."""
    async with run_manager(config) as manager:
        unlock_key = manager.new_unlock_key()
        await manager.init(build_init_request(unlock_key))
    return unlock_key
