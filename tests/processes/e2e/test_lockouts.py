"""Commands warn before a rotation revokes a password that a running program still uses."""

from tests.harness.clusters.dev import run_dev, user
from tests.harness.servers.database import redis_admits, run_redis

__all__ = ["user"]

SCRIPT = """
run() {
    strongroom-agent exec --service shop --secrets-as-env "$@" -- \
        sh -c 'echo $DB; exec sleep 600' </dev/null >>passwords &
}
is_announced() { strongroom status >status; grep -q 'locked out' status; }
install -m 600 party.toml "$STRONGROOM_DEV/hooks"
printf first-password | strongroom secret create db
strongroom service create shop --secret source=db,target=DB
run
until strongroom hook test party 2>tested; grep -q 'locked out' tested; do sleep 0.2; done
if is_announced; then exit 90; fi
strongroom secret update db --generate password --hook party 2>updated
is_announced
strongroom secret rotate db --generate 2>rotated
kill $!
while is_announced; do sleep 0.2; done
run --restart-on-change
until [ $(wc -l <passwords) = 2 ]; do sleep 0.2; done
strongroom secret rotate db --generate --overlap 0s 2>remedied
until [ $(wc -l <passwords) = 3 ]; do sleep 0.2; done
kill $!
"""


def test_rotation_warns_if_an_application_would_keep_using_the_revoked_password(user):
    with run_redis("user web on >first-password +ping") as server:
        (user.home / "party.toml").write_text(
            f'type = "redis"\naddress = "{server}/socket"\nuser = "default"\n'
            'account = "web"\nsecret = "db"\n'
        )
        code, errors = run_dev(user, SCRIPT)
        assert code == 0, errors
        fixed, _, restarted = (user.home / "passwords").read_text().split()
        assert not redis_admits(server, "web", fixed)
        assert redis_admits(server, "web", restarted)
    for name in ("tested", "updated", "rotated"):
        warning = (user.home / name).read_text().splitlines()[0]
        assert "service shop will be locked out" in warning
        assert "--restart-on-change" in warning
    assert "locked out" not in (user.home / "remedied").read_text()


def test_rotation_warns_of_failing_logins_if_its_postgresql_hook_uses_only_one_role(user):
    (user.home / "party.toml").write_text(
        f'type = "postgresql-one-role"\naddress = "{user.home}"\nuser = "admin"\n'
        'account = "web"\nsecret = "db"\n'
    )
    script = """
        install -m 600 party.toml "$STRONGROOM_DEV/hooks"
        printf first-password | strongroom secret create db
        strongroom hook test party || true  # no server runs
        strongroom secret update db --generate password --hook party
        strongroom secret rotate db --generate --detach
    """
    code, errors = run_dev(user, script)
    assert code == 0, errors
    assert errors.count("logins fail until it has the new one") == 3, errors
