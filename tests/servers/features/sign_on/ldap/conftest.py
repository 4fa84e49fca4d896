import pytest

from tests.harness.servers.directory import running_slapd
from tests.harness.servers.directory_389 import running_389
from tests.servers.features.sign_on.ldap.directory_cluster import start_cluster


@pytest.fixture
def slapd(tmp_path):
    with running_slapd(tmp_path / "slapd") as server:
        yield server


@pytest.fixture(scope="module")
def ds389(tmp_path_factory):
    with running_389(tmp_path_factory.mktemp("ds")) as server:
        yield server


@pytest.fixture
async def cluster(slapd, tmp_path, seed):
    async with start_cluster(slapd, tmp_path, seed) as cluster:
        yield cluster
