"""A program that has its password in a variable can log in at a real database until it ends."""

import pytest

from tests.harness.clusters.dev import run_dev, user
from tests.harness.servers.database import run_redis
from tests.harness.servers.postgresql import run_postgresql

__all__ = ["user"]

START = """
run() {
    rm -f password
    strongroom-agent exec --service shop --secrets-as-env "$@" -- \
        sh -c 'echo $DB; exec sleep 600' </dev/null >password &
    until [ -s password ]; do sleep 0.2; done
    sleep 2  # until the agent has reported it
}
install -m 600 party.toml "$STRONGROOM_DEV/hooks"
printf first-password | strongroom secret create db
strongroom service create shop --secret source=db,target=DB
strongroom secret update db --generate password --hook party
"""


@pytest.mark.parametrize("flags", ["", "--job"])
def test_password_in_a_variable_works_until_its_program_ends(user, flags):
    with run_redis("user web on >first-password +ping") as server:
        (user.home / "party.toml").write_text(
            f'type = "redis"\naddress = "{server}/socket"\nuser = "default"\n'
            'account = "web"\nsecret = "db"\n'
        )
        script = f"""
            admits() {{ redis-cli -s {server}/socket auth web "$1" | grep -qx OK; }}
            run {flags}
            strongroom secret rotate db --generate 2>rotated
            admits first-password
            second=$(strongroom-agent exec --service shop --secrets-as-env -- printenv DB)
            admits "$second"
            strongroom secret rotate db --generate
            admits first-password
            while admits "$second"; do sleep 0.2; done
            kill $!
            while admits first-password; do sleep 0.2; done
            run {flags}
            strongroom secret rotate db --generate --overlap 0s
            if admits "$(cat password)"; then exit 90; fi
            kill $!
        """
        code, errors = run_dev(user, START + script)
    assert code == 0, errors
    assert "service shop on node" in (user.home / "rotated").read_text()


def test_only_password_of_a_role_is_not_replaced_under_a_program_that_is_not_restarted(user):
    with run_postgresql() as server:
        server.query("CREATE ROLE web LOGIN PASSWORD 'first-password'")
        (user.home / "party.toml").write_text(
            f'type = "postgresql-one-role"\naddress = "{server.socket}"\nuser = "admin"\n'
            'account = "web"\nsecret = "db"\n'
        )
        script = f"""
            admits() {{
                PGPASSWORD=$1 {server.programs}/psql -Xw -c '' '{server.database} user=web'
            }}
            run
            if strongroom secret rotate db --generate 2>refused; then exit 90; fi
            admits first-password
            kill $!
            run --restart-on-change
            strongroom secret rotate db --generate 2>rotated
            kill $!
        """
        code, errors = run_dev(user, START + script)
        assert code == 0, errors
        _, restarted = (user.home / "password").read_text().split()
        assert server.admits("web", restarted)
    assert "service shop on node" in (user.home / "refused").read_text()
    assert "logins fail until it has the new one" in (user.home / "rotated").read_text()
