"""Test sign-on with a real OpenLDAP and real managers, by the commands of
docs/how-to/sign-on.md."""

import os
import pty
import select
import shlex
import subprocess
from dataclasses import dataclass

import pytest

from strongroom.cluster.client.context_files import ContextFiles, Settings
from strongroom.cluster.features.sign_on.ldap.check import CHECK_S
from strongroom.cluster.protocol.finding_codes import Code
from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import SCRIPTS, TIMEOUT_S, running_cluster, wait_until
from tests.harness.documentation.advice import Advice
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.documentation.printed_commands import run_commands
from tests.harness.servers.directory import (
    GROUPS,
    PEOPLE,
    READER_PASSWORD,
    make_password,
    running_slapd,
)
from tests.processes.e2e.rights_site import rights_site

CREATE = ("secret", "create", "seen", "--generate", "--label", "team=web")


@dataclass
class LdapSite:
    """A cluster connected to an LDAP directory, in which bob and carol belong to the group web."""

    cluster: object
    admin: CommandLine
    server: object
    restore: object = None

    def connect(self):
        server = self.server
        server.add_group("strongroom-admins", server.add_person("dan"))
        web = server.add_group("web", server.add_person("bob"), server.add_person("carol"))
        server.add_group("engineering", web)
        # As an editor on Windows saves it.
        (self.admin.home / "reader.password").write_text(f"\ufeff{READER_PASSWORD}\r\n")
        (self.admin.home / "ca.pem").write_text(server.ca_file.read_text())
        typed = read_page_commands("sign-on#openldap")[0].replace(
            "ldaps://ldap.example.org", server.url
        )
        printed = self.admin.ok(*shlex.split(typed)[1:])
        assert printed.splitlines()[-1] in self.admin.ok("sign-on", "show")
        for command in read_page_commands("sign-on#groups-and-teams"):
            shown = self.admin.ok(*shlex.split(command)[1:])
        assert "teams: web" in shown
        assert f"  cn=engineering,{GROUPS}" in shown
        return self

    def login_words(self, name, manager=0):
        place = self.admin.json("sign-on", "show")["login"][manager]
        return ("operator", "login", "--manager", place, "--user", name)

    def login(self, name, home=""):
        shell = CommandLine(self.cluster.base / (home or name))
        shell.ok(*self.login_words(name), stdin=f"{make_password(name)}\n".encode())
        return shell

    def run_status(self):
        done = self.admin.run("status")
        return done.stdout + done.stderr


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("ldap")
    with running_slapd(directory / "slapd") as server, rights_site(directory) as rights:
        yield LdapSite(rights.cluster, rights.shell, server, rights.restore).connect()


def test_ldap_user_can_log_in_and_use_the_rights_of_their_team(site):
    bob = site.login("bob")
    bob.ok("secret", "create", "web-key", "--generate", "--label", "team=web")
    bob.refused(3, "secret", "create", "key", "--generate", "--label", "team=ops")
    bob.refused(3, "sign-on", "test", "bob")
    assert "add --user NAME" in bob.refused(1, "operator", "login")
    again = shlex.split(read_page_commands("sign-on#log-in")[0])[1:]
    assert "does not accept" in bob.refused(3, *again, stdin=make_password("bob").strip().encode())
    assert "one line" in bob.refused(1, *again, stdin=b"\n")
    assert "signed on as bob (member)" in bob.ok(*again, stdin=make_password("bob").encode())
    files = ContextFiles(Settings(bob.home / "strongroom", None))
    files.save(files.chosen(None)._replace(not_after=1.0))
    advised = bob.refused(3, "secret", "ls").split("`")[1]
    bob.ok(*shlex.split(advised)[1:], stdin=make_password("bob").encode())
    bob.ok("secret", "ls")
    assert "bob" in site.login("dan").ok("operator", "ls")


@pytest.mark.threat("T-157")
def test_login_checks_the_cluster_fingerprint_before_reading_the_password(site):
    *words, place, flag, name = site.login_words("bob")
    other = f"{place.partition('sha256:')[0]}sha256:{'0' * 64}"
    output = CommandLine(site.cluster.base / "misled").refused(3, *words, other, flag, name)
    assert "does not belong to the cluster" in output  # and not that the password is empty


def test_team_create_and_update_warn_if_the_given_ldap_group_does_not_exist(site):
    done = site.admin.run("team", "create", "typo", "--group", f"cn=wbe,{GROUPS}")
    assert done.code == 0, done
    assert "finds no group cn=wbe" in done.stderr, done
    groups = ("--group", f"cn=web,{GROUPS}", "--group", "web")
    (warning,) = site.admin.run("team", "update", "typo", *groups, "-q").stderr.splitlines()
    assert "'web' matches nobody" in warning
    assert f"cn=web,{GROUPS}" in Advice(site.admin, Code.GROUP_UNMATCHED).look(NAME="bob")
    site.admin.ok("team", "rm", "typo")


@pytest.mark.long
def test_user_whose_ldap_entry_is_unreadable_keeps_access_until_an_admin_removes_them(site):
    server = site.server
    unit = server.add_unit("interns")
    server.change(f"cn=web,{GROUPS}", "add", "member", server.add_person("intern", unit))
    intern = site.login("intern")
    server.restart(access=f'access to dn.subtree="{unit}" by * none')
    site.admin.ok("team", "create", "starts-a-check")
    advice = Advice(site.admin, Code.DIRECTORY_UNCLEAR)
    intern.ok("secret", "ls")
    tested = site.admin.run(*advice.commands[0].replace("NAME", "intern").split()[1:])
    assert "reader" in tested.stdout + tested.stderr, tested
    advice.type(advice.repairs[0], NAME="intern")
    intern.refused(3, "secret", "ls")
    server.restart()


def test_dry_run_of_new_ldap_settings_lists_the_users_who_would_lose_access(site):
    site.login("bob", "dry-run")
    before = site.admin.json("sign-on", "show")
    typed = read_page_commands("sign-on#openldap")[0].replace(
        "ldaps://ldap.example.org", site.server.url
    )
    flags = ("--dry-run", "--full-schema", "--person-filter", "(!(uid=bob))")
    done = site.admin.run(*shlex.split(typed)[1:], *flags)
    assert done.code == 0, done
    assert "lose access" in done.stderr, done
    assert ": bob" in done.stderr, done
    assert site.admin.json("sign-on", "show") == before


def test_configuring_sign_on_fails_if_flags_are_missing_or_mix_ldap_with_oidc(site):
    ldap = ("sign-on", "set", "--ldap", site.server.url)
    complete = (*ldap, "--preset", "ad", "--base", "dc=x", "--reader", "x")
    for words, output in (
        (ldap, "required: --preset, --base, --reader"),
        ((*complete, "--device-codes"), "--device-codes: not allowed with argument --ldap"),
        (("sign-on", "set", "--issuer", "https://x"), "required: --client-id"),
    ):
        done = site.admin.run(*words)
        assert done.code == 2, done
        assert output in done.stderr, done


@pytest.mark.threat("T-160")
def test_login_password_is_neither_echoed_nor_written_to_a_file(site):
    shell = CommandLine(site.cluster.base / "terminal")
    screen, terminal = pty.openpty()
    with (
        os.fdopen(screen, "r+b", buffering=0) as keyboard,
        subprocess.Popen(
            [SCRIPTS / "strongroom", *site.login_words("carol")],
            stdin=terminal, stdout=terminal, stderr=terminal, env=shell.env, start_new_session=True,
        ) as command,
    ):  # fmt: skip

        def read_until(text):
            shown = b""
            while text not in shown:
                assert select.select([keyboard], [], [], TIMEOUT_S)[0], shown
                shown += keyboard.read(1000)
            return shown

        try:
            read_until(b"Password: ")
            keyboard.write(f"{make_password('carol')}\n".encode())
            assert b"Canary" not in read_until(b"signed on as carol")
            assert command.wait(TIMEOUT_S) == 0
        finally:
            command.kill()
            os.close(terminal)
    shell.refused(3, *site.login_words(make_password("carol")), stdin=b"Canary")
    audit = ("audit", "query", "--action", "operator.login")
    wait_until(lambda: "0 entries have the name" in site.admin.ok(*audit), "it is audited")
    assert "anary-" not in site.admin.ok("audit", "query", "--format", "json")
    homes = {site.cluster.base, site.admin.home}
    files = [path for home in homes for path in home.rglob("*") if path.is_file()]
    assert {path.name for path in files if b"anary-" in path.read_bytes()} == {"reader.password"}


@pytest.mark.threat("T-161")
def test_deleting_a_user_from_ldap_revokes_their_access_and_closes_their_event_stream(site):
    server, web = site.server, f"cn=web,{GROUPS}"
    server.change(web, "add", "member", dn := server.add_person("erin"))
    server.change(web, "add", "member", server.add_person("leaver"))
    erin, leaver = site.login("erin"), site.login("leaver")
    stream = erin.start("events", "--follow", "--since", erin.json(*CREATE)["revision"])
    erin.ok("secret", "rm", "seen")
    wait_until(lambda: "seen" in stream.text(), "the stream is open")
    server.stop()
    site.admin.ok("team", "create", "wakes-the-check")
    wait_until(lambda: "connection refused" in site.run_status(), "status warns")
    Advice(site.admin, Code.DIRECTORY_CHECK_FAILED).follow(NAME="leaver")
    leaver.refused(3, "secret", "ls")
    erin.ok("secret", "ls")
    server.start()
    server.delete(dn)
    site.admin.ok("team", "rm", "wakes-the-check")
    assert stream.wait() == 3
    assert "operator login" in erin.refused(3, "secret", "ls")
    assert "ended the access of erin" in site.run_status()
    assert "the entry is gone" in site.admin.ok("audit", "query", "--action", "operator.check")
    Advice(site.admin, Code.DIRECTORY_ENDED_ACCESS).follow(NAME="erin")
    assert "erin" not in site.admin.ok("operator", "ls", "-q")
    wait_until(lambda: "directory" not in site.run_status(), "status is quiet")


@pytest.mark.threat("T-136")
def test_ldap_login_is_disabled_after_a_backup_restore_until_an_admin_enables_it(site):
    before, words = site.login("carol", "before"), site.login_words("carol")
    site.admin.ok("backup", "create", "ldap.backup")
    printed = site.restore("ldap.backup")
    assert f"sign-on at {site.server.url}" in printed
    typed = make_password("carol").encode()
    assert "suspended" in before.refused(1, *words, stdin=typed)
    before.refused(3, "secret", "ls")
    run_commands(site.admin, printed)
    site.login("carol", "after").ok(*CREATE)


@pytest.mark.long
@pytest.mark.threat("T-159")
@pytest.mark.threat("T-161")
def test_failed_ldap_logins_count_towards_one_limit_across_all_managers(tmp_path):
    """Otherwise an attacker could get more password guesses by trying each manager in turn.

    The test also kills the manager that periodically checks users against LDAP. Another manager
    must take over, and revoke the access of a user whose LDAP account is locked.
    """
    with running_slapd(tmp_path) as server, running_cluster(3, engine="etcd") as cluster:
        admin = CommandLine(cluster.base / "admin")
        admin.ok(
            "operator", "renew", "admin", "--admin-socket", str(cluster.managers[0].admin_socket)
        )
        site = LdapSite(cluster, admin, server).connect()
        bob, guesser = site.login("bob"), CommandLine(cluster.base / "guesser")
        output = [guesser.run(*site.login_words("carol", n % 3), stdin=b"x") for n in range(7)]
        assert ["too many" in done.stderr for done in output] == [False] * 5 + [True] * 2
        assert server.count_binds(f"uid=carol,{PEOPLE}") == 5
        next(manager for manager in cluster.managers if "duty.taken" in manager.text()).kill()
        wait_until(lambda: sum("duty.taken" in m.text() for m in cluster.managers) > 1, "it moved")
        bob.ok(*CREATE)
        server.change(f"uid=bob,{PEOPLE}", "add", "pwdAccountLockedTime", "000001010000Z")
        wait_until(lambda: "access of bob" in site.run_status(), "the check ran", 5 * CHECK_S)
        bob.refused(3, "secret", "ls")
