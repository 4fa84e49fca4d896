"""Tests the warning that is shown when a secret with the label `read-once` is rotated."""

import pytest

from strongroom.cluster.protocol.read_once import add_read_once_warning


@pytest.mark.parametrize(
    ("label", "expected"), [("key", {"read_once": "key", "keep": 1}), ("password", {})]
)
def test_warning_that_an_app_reads_a_password_only_once_is_omitted_with_a_rotation_hook(
    label, expected
):
    response = {}
    add_read_once_warning(response, {"read-once": label}, "db", 1)
    assert response == expected
