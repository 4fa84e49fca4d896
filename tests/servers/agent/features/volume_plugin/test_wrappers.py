"""Tests how the agent tells from a service's files that `compose adopt` wrapped its entrypoint."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from strongroom.agent.features.volume_plugin.containers import Containers
from strongroom.agent.features.volume_plugin.running import Container
from strongroom.agent.features.volume_plugin.volumes import Volume
from strongroom.agent.features.volume_plugin.wrappers import has_wrapper
from strongroom.cluster.features.adopt.moves import Insert, Move, Variable

SECRET = (Insert("db"),)
AS_FILE = (Variable("PASSWORD", SECRET, setting="PASSWORD_FILE"),)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"variables": (Variable("PASSWORD", SECRET),), "entrypoint": ()}, True),
        ({"variables": AS_FILE}, False),
        ({"variables": AS_FILE, "healthcheck": (SECRET,)}, False),
        ({"command": (SECRET,), "entrypoint": ()}, None),
    ],
)
def test_ordinary_secret_template_is_not_mistaken_for_a_container_entrypoint_wrapper(
    tmp_path, fields, expected
):
    templates = Move("web", "shop-web", "/run/secrets", **fields).templates()
    for target, text in templates.items():
        (tmp_path / target).write_text(text)
    files = [SimpleNamespace(target=target, template=True) for target in templates]
    assert has_wrapper(SimpleNamespace(files=files), tmp_path) is expected


@pytest.mark.parametrize(
    ("is_used", "other_service", "expected"),
    [(False, "web", False), (True, "web", True), (False, "job", True)],
)
def test_unused_volume_causes_no_warning_that_a_container_needs_a_restart(
    tmp_path, is_used, other_service, expected
):
    """`compose adopt --restart-on-change` moves a container to a new volume, and leaves the old
    volume behind. A report that the old volume needs a restart would be a false alarm, because
    there is no container to restart.
    """
    (tmp_path / "with-secrets").write_text(". /run/secrets/strongroom.sh")
    text = SimpleNamespace(config=True)
    files = [SimpleNamespace(target="strongroom.sh", config=True, template=(text,))]
    old, new = (
        Volume(name="old", service="web"),
        Volume(name="new", service=other_service, restart=True),
    )
    volumes = SimpleNamespace(
        in_use=lambda: [
            (volume, SimpleNamespace(service_id=volume.service, files=files, certificate=False))
            for volume in (old, new)
        ],
        one_scan=nullcontext,
        containers=lambda _: [Container(-1, "a", 0, (), tmp_path)] if is_used else [],
        path=lambda _: tmp_path,
        held=lambda _: [],
        known={},
        faults={},
    )
    containers = Containers(volumes, None, None, lambda: 0.0, None, tmp_path)
    assert containers.reports(1)[0].volumes[0].is_fixed is expected
