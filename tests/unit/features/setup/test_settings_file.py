"""Setup changes one setting of manager.toml, and no other byte."""

import pytest

from strongroom.cluster.features.setup.settings_file import edit
from strongroom.cluster.protocol.errors import Conflict


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ('advertise = "old" # why\n', 'advertise = "::1" # why\n'),
        ("name = 'old'\r\n 'advertise'='old'", "name = 'old'\r\n 'advertise'=\"::1\""),
        ('# advertise = "old"\n', 'advertise = "::1"\n# advertise = "old"\n'),
    ],
)
def test_only_the_value_changes(before, after):
    assert edit(before, {"advertise": "::1"}) == after


def test_a_temporary_setting_leaves_no_trace():
    text = '# mine\nname = "m1"'
    assert edit(edit(text, {"peers": "a,b"}), {"peers": ""}) == text


@pytest.mark.parametrize(
    "text", ['advertise = """old"""', "unlock_command = '''\nadvertise = \"text\"\n'''"]
)
def test_a_file_that_would_change_otherwise_is_refused(text):
    with pytest.raises(Conflict, match="write each as one line"):
        edit(text, {"advertise": "new"})
