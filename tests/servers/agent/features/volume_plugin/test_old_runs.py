"""A container behind a wrapper holds the version that it started with, until it stops."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from strongroom.agent.features.volume_plugin.containers import Containers
from strongroom.agent.features.volume_plugin.running import Container
from strongroom.agent.features.volume_plugin.volumes import Volume
from strongroom.cluster.protocol.holders import UNKNOWN_VERSION

VOLUME = Volume(name="files", service="web")


class Node:
    """One volume with a wrapper's files. Each step is that of an agent that has just started."""

    def __init__(self, path):
        self.path, self.running = path, []
        (path / "with-secrets").write_text(". /run/secrets/strongroom.sh")

    def look(self, version, *, has_changed=True):
        """Return (container, version) for what is held once the volume has `version`."""
        insert = SimpleNamespace(secret_id="db", version=version, config=False)
        file = SimpleNamespace(target="strongroom.sh", config=True, template=(insert,))
        service = SimpleNamespace(service_id="web", files=[file], certificate=False)
        volumes = SimpleNamespace(
            in_use=lambda: [(VOLUME, service)],
            one_scan=nullcontext,
            containers=lambda _: [Container(-1, name, 0, (), self.path) for name in self.running],
            path=lambda _: self.path,
            held=lambda _: [],
            known={VOLUME.name: VOLUME},
            faults={},
        )
        containers = Containers(volumes, None, None, lambda: 0.0, None, self.path)
        containers.notify([VOLUME] if has_changed else [])
        containers.reports(1)
        return {(name, key.version) for _, (name, key) in containers.old_runs.list_held()}


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path)


def test_each_container_holds_only_the_version_of_its_start(node):
    node.running = ["a"]
    assert node.look(1, has_changed=False) == set()
    assert node.look(2) == {("container a", 1)}
    assert node.look(3) == {("container a", 1)}
    node.running = ["a", "b"]
    assert node.look(4) == {("container a", 1), ("container b", 3)}
    node.running = ["c"]
    assert node.look(4, has_changed=False) == set()


def test_version_is_unknown_if_the_agent_first_sees_the_volume_when_it_changes(node):
    node.running = ["a"]
    assert node.look(2) == {("container a", UNKNOWN_VERSION)}


def test_container_that_reads_its_files_holds_nothing(node):
    (node.path / "with-secrets").write_text("exec")
    node.running = ["a"]
    node.look(1, has_changed=False)
    assert node.look(2) == set()
