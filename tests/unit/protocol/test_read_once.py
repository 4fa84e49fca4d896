"""Tests the warning that is shown when a secret with the label `read-once` is rotated."""

import pytest

from strongroom.cluster.protocol.read_once import add_read_once_warning


@pytest.mark.parametrize(("label", "expected"), [("key", {"read_once": "key"}), ("password", {})])
def test_rotation_hook_suppresses_the_read_once_warning_only_for_a_password(label, expected):
    response = {}
    add_read_once_warning(response, {"read-once": label}, "db")
    assert response == expected
