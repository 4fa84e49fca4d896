"""The steps in disasters.md protect new secrets after the unlock key was left on the disk."""
# ruff: noqa: T201  # what remains in free blocks is chance, so it is shown and not asserted

import pytest

from tests.harness.documentation.how_to_pages import SETUP, read_page_commands
from tests.systems.machine.raw_disk import compute_marker
from tests.systems.machine.thief import Thief
from tests.systems.machine.user import log_in_to_new_machine

pytestmark = pytest.mark.needs_root

MARKERS = ("under-leaked-key", "under-new-unlock-key", "after-all-steps")


def steal_values(thief, user):
    user.type("sync")
    decrypted = thief.decrypt_values(user.guest.disk)
    return {name for name in MARKERS if compute_marker(name) in decrypted}


def test_leaked_unlock_key_opens_no_secret_that_is_stored_after_its_replacement(tmp_path):
    replace_unlock_key, verify, *other_steps = read_page_commands(
        "disasters#replace-a-key-that-was-on-the-disk"
    )
    thief = Thief(tmp_path)
    with log_in_to_new_machine("trixie", tmp_path) as user:
        user.type(f"{SETUP} --unlock systemd --unlock-key-file /root/unlock.key")
        user.type("marker under-leaked-key | strongroom secret create db-password")
        user.type("strongroom service create web --secret db-password")
        user.search.flush_memory()
        user.type("sudo cat /root/unlock.key && sudo rm /root/unlock.key && sync")
        assert user.search.find_leaks() == {"unlock key on the disk"}
        assert steal_values(thief, user) == {"under-leaked-key"}

        user.type(replace_unlock_key)
        user.type(verify)
        user.rotate_password("under-new-unlock-key")
        assert "under-new-unlock-key" not in steal_values(thief, user)

        for command in other_steps:
            user.type(command)
        user.rotate_password("after-all-steps")
        remaining = steal_values(thief, user)
        print("== with the old keys, the disk still gives:", remaining)
        print("== by itself, it gives:", steal_values(Thief(tmp_path), user))
        assert remaining <= {"under-leaked-key"}

        user.type("sudo systemctl restart strongroom-manager")
        user.guest.wait_for("strongroom secret ls")  # systemd has the new key
        user.search.flush_memory()
        assert user.search.find_leaks() == set()
        thief.unlock_keys.add(user.key.encode())  # the control: they lacked only this key
        assert "after-all-steps" in steal_values(thief, user)
