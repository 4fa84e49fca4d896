"""The steps in upgrade.md protect new secrets after 0.7.0 left the unlock key on the disk."""
# ruff: noqa: T201  # what remains in free blocks is chance, so it is shown and not asserted

import pytest

from tests.harness.documentation.how_to_pages import SETUP, read_page_commands
from tests.systems.machine.image import INSTALL_PACKAGE
from tests.systems.machine.raw_disk import compute_marker, search_device
from tests.systems.machine.thief import Thief
from tests.systems.machine.user import CRASH_EXPORT, log_in_to_new_machine
from tests.systems.year import packages

pytestmark = pytest.mark.needs_root

MARKERS = ("of-0.7.0", "under-new-unlock-key", "under-new-root-key")


def steal_values(thief, user):
    user.type("sync")
    decrypted = thief.decrypt_values(user.guest.disk)
    return {name for name in MARKERS if compute_marker(name) in decrypted}


def show_other_faults_of_the_release(user):
    """Assert that release 0.7.0 has two known bugs: a core dump writes a secret to disk, and the
    kernel kills the manager when memory runs out. This proves that the checks for these bugs in
    test_machine.py can fail.
    """
    user.type(f"{CRASH_EXPORT} && sync")
    assert search_device(user.guest.disk, {"dumped": compute_marker("of-0.7.0")})
    assert "strongroom-manager" in user.exhaust_memory()


def test_leaked_unlock_key_exposes_new_secrets_until_the_root_key_is_also_replaced(tmp_path):
    replace_unlock_key, verify, *other_steps = read_page_commands(
        "upgrade#replace-a-key-that-was-on-the-disk"
    )
    thief = Thief(tmp_path)
    with log_in_to_new_machine("trixie", tmp_path, packages.RELEASES["0.7.0"]) as user:
        user.type(f"{SETUP} --unlock systemd")
        user.type("marker of-0.7.0 | strongroom secret create db-password")
        user.type("strongroom service create web --secret db-password")
        user.search.flush_memory()
        user.type("sudo cat /root/unlock.key && sudo rm /root/unlock.key && sync")
        assert user.search.find_leaks() == {"unlock key on the disk"}
        assert steal_values(thief, user) == {"of-0.7.0"}
        show_other_faults_of_the_release(user)

        for command in INSTALL_PACKAGE:
            assert "ERROR" not in user.type(f"(cd clone && {command})")
        user.type(SETUP)
        user.type(replace_unlock_key)
        user.type(verify)
        user.rotate_password("under-new-unlock-key")
        assert "under-new-unlock-key" in steal_values(thief, user)

        for command in other_steps:
            user.type(command)
        user.rotate_password("under-new-root-key")
        remaining = steal_values(thief, user)
        print("== with the old keys, the disk still gives:", remaining)
        print("== by itself, it gives:", steal_values(Thief(tmp_path), user))
        assert "under-new-root-key" not in remaining

        user.type("sudo systemctl restart strongroom-manager")
        user.guest.wait_for("strongroom secret ls")  # systemd has the new key
        user.search.flush_memory()
        assert user.search.find_leaks() == set()
        thief.unlock_keys.add(user.key.encode())  # the control: they lacked only this key
        assert "under-new-root-key" in steal_values(thief, user)
