"""Tests that the lab shares no volume with a small cluster of the same Compose project name."""

from pathlib import Path

import yaml

REPOSITORY = Path(__file__).resolve().parents[3]


def load(name):
    return yaml.safe_load((REPOSITORY / name).read_text())


def test_lab_declares_no_volume_of_the_small_cluster():
    lab, small = load("docker-compose.yml"), load("packaging/small-cluster/strongroom.yml")
    assert lab["volumes"].keys() & small["volumes"].keys() == set()


def test_lab_compose_file_uses_only_short_volume_syntax():
    """With the long syntax, docker-compose 1.29 reuses the volumes of a replaced container."""
    services = load("docker-compose.yml")["services"].values()
    assert {type(mount) for service in services for mount in service.get("volumes", ())} == {str}
