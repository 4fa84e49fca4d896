"""The scenario of `make lab`, played in containers by the second driver."""

from strongroom.lab.compose.driver import ContainerLab
from strongroom.lab.compose.story import NOT_SHOWN, STORY
from strongroom.lab.terminal.narrator import Verdict


def test_everything_is_as_told(lab: ContainerLab) -> None:
    observed = lab.narrator.observations
    differing = [one for one in observed if one.verdict is Verdict.DIFFERS]
    assert differing == []
    assert {part.title for part in STORY} == set(lab.narrator.steps)


def test_status_does_not_call_the_etcd_of_the_images_weak(lab: ContainerLab) -> None:
    status = lab.status()
    assert status["engine"]["version"].startswith("3.5.")
    assert [one["why"] for one in status["findings"] if "etcd" in one["why"]] == []


def test_up_does_not_start_the_lab_image(lab: ContainerLab) -> None:
    label = '{{.Label "com.docker.compose.service"}}'
    services = lab.engine.run("docker", "ps", "--all", "--format", label).split()
    assert "m1" in services
    assert "lab" not in services


def test_what_containers_cannot_show_is_known(lab: ContainerLab) -> None:
    observed = lab.narrator.observations
    assert {one.check for one in observed if one.verdict is Verdict.NOT_SHOWN} == NOT_SHOWN
