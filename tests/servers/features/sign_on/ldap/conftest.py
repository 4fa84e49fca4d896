import pytest

from tests.harness.servers.directory import running_slapd
from tests.harness.servers.directory_389 import running_389
from tests.servers.features.sign_on.ldap.scene import scene_with


@pytest.fixture
def slapd(tmp_path):
    with running_slapd(tmp_path / "slapd") as server:
        yield server


@pytest.fixture(scope="module")
def ds389(tmp_path_factory):
    with running_389(tmp_path_factory.mktemp("ds")) as server:
        yield server


@pytest.fixture
async def scene(slapd, tmp_path, seed):
    async with scene_with(slapd, tmp_path, seed) as scene:
        yield scene
