"""Tests that setup edits a setting in manager.toml without changing the rest of the file."""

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
def test_editing_a_setting_preserves_comments_and_layout(before, after):
    assert edit(before, {"advertise": "::1"}) == after


def test_adding_then_removing_setting_restores_original_text():
    text = '# mine\nname = "m1"'
    assert edit(edit(text, {"peers": "a,b"}), {"peers": ""}) == text


@pytest.mark.parametrize(
    "text", ['advertise = """old"""', "unlock_command = '''\nadvertise = \"text\"\n'''"]
)
def test_edit_refuses_setting_in_triple_quoted_string(text):
    with pytest.raises(Conflict, match="write each as one line"):
        edit(text, {"advertise": "new"})
