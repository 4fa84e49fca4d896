"""Tests that today's agent reads every file in the data directory of each release's agent."""

import json
import time
from types import SimpleNamespace

import pytest
from cryptography import x509
from msgspec.structs import replace

from strongroom.agent.config import AgentConfig
from strongroom.agent.features.volume_plugin import volumes
from strongroom.agent.membership.identity import DataDirectory, check_leaf
from strongroom.agent.membership.manager_addresses import ReachedAddresses
from strongroom.agent.programs.notifications.failed_restarts import FailedRestarts
from strongroom.agent.signing_policies import SigningPolicies
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.vectors.agent_dirs import AGENT_DIRS, JOIN_ADDRESS, POLICY, SESSION_ADDRESS, VOLUMES


@pytest.fixture
def config(tmp_path, version):
    for name, content in AGENT_DIRS[version].items():
        (tmp_path / name).write_text(content)
    return AgentConfig(data_dir=tmp_path, run_dir=tmp_path / "run")


def for_releases_that_wrote(name):
    versions = [version for version, files in AGENT_DIRS.items() if name in files]
    assert versions
    return pytest.mark.parametrize("version", versions)


@for_releases_that_wrote("identity.json")
def test_node_keeps_its_identity_its_pending_key_and_its_highest_revision(config, version):
    data = DataDirectory(config.data_dir)
    identity = data.fetch_identity()
    assert identity.name == "n1"
    assert check_leaf(identity.chain, identity.key, identity.bundle) == identity.id
    request = data.pending_request()
    assert x509.load_der_x509_csr(request.csr).public_key() == request.key.public_key()
    assert data.load_highest().number > 0
    assert {path.name: path.read_text() for path in data.path.iterdir()} == AGENT_DIRS[version]


@for_releases_that_wrote("volumes.json")
def test_volumes_keep_their_services_and_options(config):
    plugin = volumes.Volumes(config, None, None, None)
    plugin.load()
    assert len(plugin.known) == len(json.loads(config.volume_list.read_text())) > 0
    for name, volume in plugin.known.items():
        assert replace(volume, created_at="") == volumes.parse(name, VOLUMES[name])


@for_releases_that_wrote("signing-policies.json")
def test_signing_policy_still_protects_its_service(config):
    table = SimpleNamespace(mounted={"id-web": build_service_assignment("web")})
    assert SigningPolicies(config, table, has_plugin_socket=False).find("web") == POLICY


@for_releases_that_wrote("failed-restarts.json")
def test_failed_restart_is_remembered(config):
    failed = FailedRestarts(config.data_dir / "failed-restarts.json", time.monotonic)
    assert failed.service_ids == {"id-web"}


@for_releases_that_wrote("session-address")
def test_addresses_that_last_worked_are_tried_again(config):
    data = DataDirectory(config.data_dir)
    addresses = ReachedAddresses(data)
    assert addresses.load_joined() == (JOIN_ADDRESS,)
    assert SESSION_ADDRESS in addresses.load_fallbacks(data.fetch_identity())
