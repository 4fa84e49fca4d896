"""Tests that the Compose files of the lab and of `small-cluster` share no volume, even under the
same project name.
"""

from pathlib import Path

import yaml

REPOSITORY = Path(__file__).resolve().parents[3]


def load(name):
    return yaml.safe_load((REPOSITORY / name).read_text())


def test_lab_and_small_cluster_compose_files_share_no_volume():
    lab, small = load("docker-compose.yml"), load("packaging/small-cluster/strongroom.yml")
    assert lab["volumes"].keys() & small["volumes"].keys() == set()


def test_lab_compose_file_uses_only_short_volume_syntax():
    """If volumes are declared in Compose's long syntax, docker-compose 1.29 gives a recreated
    container the volumes of the old one. The short syntax avoids that.
    """
    services = load("docker-compose.yml")["services"].values()
    assert {type(mount) for service in services for mount in service.get("volumes", ())} == {str}
