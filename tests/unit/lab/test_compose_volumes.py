"""The lab's volumes are its own, also where it has the project name of a small cluster."""

from pathlib import Path

import yaml

REPOSITORY = Path(__file__).resolve().parents[3]


def load(name):
    return yaml.safe_load((REPOSITORY / name).read_text())


def test_lab_declares_no_volume_of_the_small_cluster():
    lab, small = load("docker-compose.yml"), load("packaging/small-cluster/strongroom.yml")
    assert lab["volumes"].keys() & small["volumes"].keys() == set()


def test_lab_inherits_no_volume_from_a_container_that_it_replaces():
    """docker-compose 1.29 does that for mounts in the long syntax."""
    services = load("docker-compose.yml")["services"].values()
    assert {type(mount) for service in services for mount in service.get("volumes", ())} == {str}
