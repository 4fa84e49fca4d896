"""The agent recognises a wrapper by the files that `compose adopt` gives its service."""

from types import SimpleNamespace

import pytest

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
def test_a_file_setting_or_a_health_check_is_no_wrapper(tmp_path, fields, expected):
    templates = Move("web", "shop-web", "/run/secrets", **fields).templates()
    for target, text in templates.items():
        (tmp_path / target).write_text(text)
    files = [SimpleNamespace(target=target, template=True) for target in templates]
    assert has_wrapper(SimpleNamespace(files=files), tmp_path) is expected
