"""Test rotation hooks in `strongroom dev`: the built-in Redis hook, and a custom program."""

import base64
import json
import re

from tests.harness.clusters.dev import WITHOUT_ROOT, run_dev, user
from tests.harness.servers.database import redis_admits, run_redis

__all__ = ["user"]

CREATE = "strongroom secret create db --generate password --hook party"
DELIVER = """
strongroom service create web --secret db
cp "$STRONGROOM_DEV/secrets/web/db" old
strongroom secret rotate db --generate
cp "$STRONGROOM_DEV/secrets/web/db" new
"""


def test_secret_rotate_sets_the_redis_password_that_secret_create_failed_to_set(user):
    with run_redis("user web off") as server:
        (user.home / "party.toml").write_text(
            f'type = "redis"\naddress = "{server}/socket"\nuser = "default"\n'
            'account = "web"\nsecret = "db"\n'
        )
        script = f"""
            if {CREATE}; then exit 90; fi
            install -m 600 party.toml "$STRONGROOM_DEV/hooks"
            if {CREATE}; then exit 91; fi
            redis-cli -s {server}/socket ACL SETUSER web on
            strongroom secret rotate db --generate
        """
        code, errors = run_dev(user, script + DELIVER)
        assert code == 0, errors
        assert "there is no hook 'party'" in errors
        assert "user web is disabled" in errors
        assert "secret db stays" in errors
        assert "deleting the only copy of the password that hook party set for db" in errors
        assert redis_admits(server, "web", (user.home / "new").read_text())
        assert not redis_admits(server, "web", (user.home / "old").read_text())


def test_unprivileged_user_can_run_rotation_hooks_from_their_own_directory(user):
    hook = user.home / "hooks/party"
    hook.parent.mkdir(mode=0o700)
    hook.write_text(f"#!/bin/sh\ncat >{user.home}/last-call\n")
    hook.chmod(0o700)
    others = """
        echo known | strongroom secret create known
        strongroom secret update known --generate password --hook party
        strongroom secret create plain --generate password
        strongroom secret rotate plain --generate password
        strongroom secret create fresh --generate password --hook party
    """
    flags = ("--hook-directory", "hooks")
    code, errors = run_dev(user, others + CREATE + DELIVER, WITHOUT_ROOT, flags)
    assert code == 0, errors
    assert re.findall(r"deleting the only copy .* for (\w+);", errors) == ["db", "fresh"]
    call = (user.home / "last-call").read_bytes()
    assert json.loads(call)["action"] == "retire"
    assert base64.b64encode((user.home / "old").read_bytes()) in call
    assert hook.exists()


def test_dev_refuses_a_nonexistent_rotation_hook_directory(user):
    code, errors = run_dev(user, "true", flags=("--hook-directory", "missing"))
    assert code == 2
    assert "--hook-directory takes a directory that exists" in errors
