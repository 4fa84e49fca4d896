"""Tests what a service receives from imported templates, placeholders and flat JSON."""

import pytest

from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster
from tests.harness.simulation.user import ShellUser

ENV = b"PW=c4n4ry\nURL=redis://app:${PW}@db\nLOGIN=app:$PW\n"
IMPORT = "secret import - --service shop"


@pytest.fixture
def cluster():
    with simulated_cluster(agents=1) as running:
        yield running


@pytest.fixture
def admin(cluster):
    return ShellUser(open_admin_shell(cluster, InProcessCommandLine))


@pytest.fixture
def read(cluster):
    return lambda target: cluster.agents[0].read("shop", target).decode()


def list_stored(admin):
    """Return the versions of all secrets, the configs, and the number of the service's spec."""
    versions = {
        secret["name"]: [version["number"] for version in secret["versions"]]
        for secret in admin.shell.json("secret", "ls")
    }
    return versions, admin.run_ok("config ls -q"), admin.inspect("service", "shop")["spec_number"]


def assert_changes_nothing(admin, content, code=0, flags=("", "--rotate")):
    before = list_stored(admin)
    for flag in flags:
        done = admin.shell.run(*f"{IMPORT} {flag}".split(), stdin=content)
        assert done.code == code, done
        assert "c4n4ry" not in done.stdout + done.stderr
        assert list_stored(admin) == before


def test_new_entry_that_uses_another_follows_its_rotations(admin, read):
    admin.run_ok(IMPORT, ENV)
    assert (read("URL"), read("LOGIN")) == ("redis://app:c4n4ry@db", "app:c4n4ry")
    assert_changes_nothing(admin, ENV, flags=("", "--rotate", "--templates"))
    admin.run_ok("secret rotate shop-pw -", b"a/b")
    assert_changes_nothing(admin, ENV, flags=("", "--rotate", "--templates"))
    # A new entry gets the current password too, and not the file's.
    admin.run_ok(IMPORT, ENV + b'BOTH="$PW ${URL}"\n')
    assert (read("URL"), read("LOGIN")) == ("redis://app:a%2Fb@db", "app:a/b")
    assert read("BOTH") == "a/b redis://app:a%2Fb@db"


def test_edited_password_reaches_the_entries_that_use_it(admin, read):
    admin.run_ok(IMPORT, ENV)
    for password in ("second", "th!rd", "fourth"):
        edited = ENV.replace(b"c4n4ry", password.encode())
        admin.run_ok(f"{IMPORT} --rotate", edited)
        assert (read("URL"), read("LOGIN")) == (f"redis://app:{password}@db", f"app:{password}")
        assert_changes_nothing(admin, edited)


def test_entry_that_has_a_secret_already_is_converted_only_on_request(admin, read):
    admin.run_ok("secret import - --prefix shop-", ENV)
    admin.run_ok(IMPORT, ENV)
    assert_changes_nothing(admin, ENV)
    admin.run_ok("secret rotate shop-pw -", b"second")
    assert read("URL") == "redis://app:c4n4ry@db"
    admin.run_ok(f"{IMPORT} --templates", ENV)
    assert read("URL") == "redis://app:second@db"
    assert_changes_nothing(admin, ENV)


def test_new_or_changed_placeholder_is_stored_only_on_request(admin, read):
    admin.run_ok(IMPORT, b"A=first\n")
    for content in (
        b"A=op://c4n4ry/a\nB=1\n",
        b"A=first\nB=$(cat c4n4ry)\n",
        b"A=first\nURL=pg://${A}:{{ c4n4ry }}@db\n",
    ):
        assert_changes_nothing(admin, content, 1, ("", "--rotate", "--rotate --dry-run"))
    assert_changes_nothing(admin, b'B: "{{ c4n4ry }}"\n', 1, ("--from yaml",))
    admin.run_ok(f"{IMPORT} --rotate --raw", b"A=op://c4n4ry/a\n")
    admin.run_ok(IMPORT, b"A=op://c4n4ry/a\nB='$(cat c4n4ry)'\n")
    assert admin.message.count("strongroom:") == 0
    assert (read("A"), read("B")) == ("op://c4n4ry/a", "$(cat c4n4ry)")
    assert_changes_nothing(admin, b"A=op://c4n4ry/a\nB=$(cat c4n4ry)\n")


def test_placeholder_that_was_stored_by_other_means_is_unchanged(admin):
    admin.run_ok("secret create shop-a -", b"{{ c4n4ry }}")
    admin.run_ok("service create shop --secret source=shop-a,target=A")
    assert_changes_nothing(admin, b"A={{ c4n4ry }}\n", flags=("--rotate", ""))


def test_flat_json_with_sections_is_imported_unless_two_names_collide(admin, read):
    admin.run_ok(IMPORT, b'{"Db:Password": "c4n4ry"}')
    assert admin.run_ok("secret ls -q").split() == ["shop-db-password"]
    assert read("Db__Password") == "c4n4ry"
    assert_changes_nothing(admin, b'{"Db:Password": "c4n4ry"}')
    for other in (b"MAIL_KEY", b"Mail__Key"):  # the same secret, and the same file
        assert_changes_nothing(admin, b'{"Mail:Key": "c4n4ry", "%b": "x"}' % other, 1)
