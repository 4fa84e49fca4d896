"""Tests the advice shown when a manager has not saved the store's new root encryption key.

The advice must not suggest starting or removing a manager that is running.
"""

from strongroom.cluster.protocol.root_key_advice import advise_on_root_key


def test_root_key_rotation_advice_differs_for_running_and_stopped_managers() -> None:
    only = advise_on_root_key(["m1"], {"m1"})
    assert "disk space" in only
    assert "manager rm" not in only
    stopped, running = advise_on_root_key(["m2", "m3"], {"m1", "m3"}).split("; and for ")
    assert stopped.startswith("m2: start and unlock")
    assert running.startswith("m3 (running)")
