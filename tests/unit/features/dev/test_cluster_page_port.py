"""Tests that `strongroom dev` warns if its web UI is not on the port that a container publishes."""

import pytest

from strongroom.cluster.features.dev.command import describe_other_port

ADDRESS = "http://name.localhost:8000/enter/1"


@pytest.mark.parametrize("port", ["", "0", "8000", "08000"])
def test_ui_on_the_containers_published_port_causes_no_warning(port: str) -> None:
    assert describe_other_port(ADDRESS, {"STRONGROOM_UI_PORT": port}) == ""


@pytest.mark.parametrize("port", ["800", "8001", "http"])
def test_dev_warns_if_the_ui_listens_on_a_port_that_the_container_does_not_publish(port: str):
    assert "cannot reach" in describe_other_port(ADDRESS, {"STRONGROOM_UI_PORT": port})
