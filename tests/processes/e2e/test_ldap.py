"""Sign-on at OpenLDAP, typed as docs/how-to/sign-on.md has it, with real managers."""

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
from tests.harness.clusters.running import PATIENCE_S, SCRIPTS, running_cluster, wait_until
from tests.harness.documentation.advice import Advice
from tests.harness.documentation.how_to_pages import commands_of
from tests.harness.documentation.printed_commands import run_commands
from tests.harness.servers.directory import (
    GROUPS,
    PEOPLE,
    READER_PASSWORD,
    password_of,
    running_slapd,
)
from tests.processes.e2e.rights_site import rights_site

CREATE = ("secret", "create", "seen", "--generate", "--label", "team=web")


@dataclass
class Office:
    """A cluster whose admin has connected a directory in which bob and carol are in team web."""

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
        typed = commands_of("sign-on#openldap")[0].replace("ldaps://ldap.example.org", server.url)
        printed = self.admin.ok(*shlex.split(typed)[1:])
        assert printed.splitlines()[-1] in self.admin.ok("sign-on", "show")
        for command in commands_of("sign-on#groups-and-teams"):
            shown = self.admin.ok(*shlex.split(command)[1:])
        assert "teams: web" in shown
        assert f"  cn=engineering,{GROUPS}" in shown
        return self

    def login_words(self, name, manager=0):
        place = self.admin.json("sign-on", "show")["login"][manager]
        return ("operator", "login", "--manager", place, "--user", name)

    def login(self, name, home=""):
        shell = CommandLine(self.cluster.base / (home or name))
        shell.ok(*self.login_words(name), stdin=f"{password_of(name)}\n".encode())
        return shell

    def findings(self):
        done = self.admin.run("status")
        return done.stdout + done.stderr


@pytest.fixture(scope="module")
def office(tmp_path_factory):
    directory = tmp_path_factory.mktemp("ldap")
    with running_slapd(directory / "slapd") as server, rights_site(directory) as site:
        yield Office(site.cluster, site.shell, server, site.restore).connect()


def test_a_person_logs_in_and_works_in_their_team(office):
    bob = office.login("bob")
    bob.ok("secret", "create", "web-key", "--generate", "--label", "team=web")
    bob.refused(3, "secret", "create", "key", "--generate", "--label", "team=ops")
    bob.refused(3, "sign-on", "test", "bob")
    assert "add --user NAME" in bob.refused(1, "operator", "login")
    again = shlex.split(commands_of("sign-on#log-in")[0])[1:]
    assert "does not accept" in bob.refused(3, *again, stdin=password_of("bob").strip().encode())
    assert "one line" in bob.refused(1, *again, stdin=b"\n")
    assert "signed on as bob (member)" in bob.ok(*again, stdin=password_of("bob").encode())
    files = ContextFiles(Settings(bob.home / "strongroom", None))
    files.save(files.chosen(None)._replace(not_after=1.0))
    advised = bob.refused(3, "secret", "ls").split("`")[1]
    bob.ok(*shlex.split(advised)[1:], stdin=password_of("bob").encode())
    bob.ok("secret", "ls")
    assert "bob" in office.login("dan").ok("operator", "ls")


@pytest.mark.threat("T-157")
def test_no_password_is_read_before_the_cluster_is_proven(office):
    *words, place, flag, name = office.login_words("bob")
    other = f"{place.partition('sha256:')[0]}sha256:{'0' * 64}"
    said = CommandLine(office.cluster.base / "misled").refused(3, *words, other, flag, name)
    assert "does not belong to the cluster" in said  # and not that the password is empty


def test_a_teams_group_without_members_is_a_warning(office):
    done = office.admin.run("team", "create", "typo", "--group", f"cn=wbe,{GROUPS}")
    assert done.code == 0, done
    assert "finds no group cn=wbe" in done.stderr, done
    groups = ("--group", f"cn=web,{GROUPS}", "--group", "web")
    (warning,) = office.admin.run("team", "update", "typo", *groups, "-q").stderr.splitlines()
    assert "'web' matches nobody" in warning
    assert f"cn=web,{GROUPS}" in Advice(office.admin, Code.GROUP_UNMATCHED).look(NAME="bob")
    office.admin.ok("team", "rm", "typo")


@pytest.mark.long
def test_a_person_who_is_hidden_from_the_reader_is_removed_by_hand(office):
    server = office.server
    unit = server.add_unit("interns")
    server.change(f"cn=web,{GROUPS}", "add", "member", server.add_person("intern", unit))
    intern = office.login("intern")
    server.restart(access=f'access to dn.subtree="{unit}" by * none')
    office.admin.ok("team", "create", "starts-a-check")
    advice = Advice(office.admin, Code.DIRECTORY_UNCLEAR)
    intern.ok("secret", "ls")
    tested = office.admin.run(*advice.commands[0].replace("NAME", "intern").split()[1:])
    assert "reader" in tested.stdout + tested.stderr, tested
    advice.type(advice.repairs[0], NAME="intern")
    intern.refused(3, "secret", "ls")
    server.restart()


def test_a_dry_run_shows_who_would_lose_access(office):
    office.login("bob", "dry-run")
    before = office.admin.json("sign-on", "show")
    typed = commands_of("sign-on#openldap")[0].replace(
        "ldaps://ldap.example.org", office.server.url
    )
    flags = ("--dry-run", "--full-schema", "--person-filter", "(!(uid=bob))")
    done = office.admin.run(*shlex.split(typed)[1:], *flags)
    assert done.code == 0, done
    assert "lose access" in done.stderr, done
    assert ": bob" in done.stderr, done
    assert office.admin.json("sign-on", "show") == before


def test_flags_of_the_other_kind_are_refused(office):
    ldap = ("sign-on", "set", "--ldap", office.server.url)
    complete = (*ldap, "--preset", "ad", "--base", "dc=x", "--reader", "x")
    for words, said in (
        (ldap, "required: --preset, --base, --reader"),
        ((*complete, "--device-codes"), "--device-codes: not allowed with argument --ldap"),
        (("sign-on", "set", "--issuer", "https://x"), "required: --client-id"),
    ):
        done = office.admin.run(*words)
        assert done.code == 2, done
        assert said in done.stderr, done


@pytest.mark.threat("T-160")
def test_a_typed_password_is_on_no_screen_and_in_no_file(office):
    shell = CommandLine(office.cluster.base / "terminal")
    screen, terminal = pty.openpty()
    with (
        os.fdopen(screen, "r+b", buffering=0) as keyboard,
        subprocess.Popen(
            [SCRIPTS / "strongroom", *office.login_words("carol")],
            stdin=terminal, stdout=terminal, stderr=terminal, env=shell.env, start_new_session=True,
        ) as command,
    ):  # fmt: skip

        def read_until(text):
            shown = b""
            while text not in shown:
                assert select.select([keyboard], [], [], PATIENCE_S)[0], shown
                shown += keyboard.read(1000)
            return shown

        try:
            read_until(b"Password: ")
            keyboard.write(f"{password_of('carol')}\n".encode())
            assert b"Canary" not in read_until(b"signed on as carol")
            assert command.wait(PATIENCE_S) == 0
        finally:
            command.kill()
            os.close(terminal)
    shell.refused(3, *office.login_words(password_of("carol")), stdin=b"Canary")
    audit = ("audit", "query", "--action", "operator.login")
    wait_until(lambda: "0 entries have the name" in office.admin.ok(*audit), "it is audited")
    assert "anary-" not in office.admin.ok("audit", "query", "--format", "json")
    homes = {office.cluster.base, office.admin.home}
    files = [path for home in homes for path in home.rglob("*") if path.is_file()]
    assert {path.name for path in files if b"anary-" in path.read_bytes()} == {"reader.password"}


@pytest.mark.threat("T-161")
def test_a_leaver_loses_access_and_their_open_stream(office):
    server, web = office.server, f"cn=web,{GROUPS}"
    server.change(web, "add", "member", dn := server.add_person("erin"))
    server.change(web, "add", "member", server.add_person("leaver"))
    erin, leaver = office.login("erin"), office.login("leaver")
    stream = erin.start("events", "--follow", "--since", erin.json(*CREATE)["revision"])
    erin.ok("secret", "rm", "seen")
    wait_until(lambda: "seen" in stream.text(), "the stream is open")
    server.stop()
    office.admin.ok("team", "create", "wakes-the-check")
    wait_until(lambda: "connection refused" in office.findings(), "status warns")
    Advice(office.admin, Code.DIRECTORY_CHECK_FAILED).follow(NAME="leaver")
    leaver.refused(3, "secret", "ls")
    erin.ok("secret", "ls")
    server.start()
    server.delete(dn)
    office.admin.ok("team", "rm", "wakes-the-check")
    assert stream.wait() == 3
    assert "operator login" in erin.refused(3, "secret", "ls")
    assert "ended the access of erin" in office.findings()
    assert "the entry is gone" in office.admin.ok("audit", "query", "--action", "operator.check")
    Advice(office.admin, Code.DIRECTORY_ENDED_ACCESS).follow(NAME="erin")
    assert "erin" not in office.admin.ok("operator", "ls", "-q")
    wait_until(lambda: "directory" not in office.findings(), "status is quiet")


@pytest.mark.threat("T-136")
def test_a_restore_suspends_the_directory_until_it_is_admitted(office):
    before, words = office.login("carol", "before"), office.login_words("carol")
    office.admin.ok("backup", "create", "ldap.backup")
    printed = office.restore("ldap.backup")
    assert f"sign-on at {office.server.url}" in printed
    typed = password_of("carol").encode()
    assert "suspended" in before.refused(1, *words, stdin=typed)
    before.refused(3, "secret", "ls")
    run_commands(office.admin, printed)
    office.login("carol", "after").ok(*CREATE)


@pytest.mark.long
@pytest.mark.threat("T-159")
@pytest.mark.threat("T-161")
def test_three_managers_share_the_limit_and_the_check_outlives_one(tmp_path):
    with running_slapd(tmp_path) as server, running_cluster(3, engine="etcd") as cluster:
        admin = CommandLine(cluster.base / "admin")
        admin.ok(
            "operator", "renew", "admin", "--admin-socket", str(cluster.managers[0].admin_socket)
        )
        office = Office(cluster, admin, server).connect()
        bob, guesser = office.login("bob"), CommandLine(cluster.base / "guesser")
        said = [guesser.run(*office.login_words("carol", n % 3), stdin=b"x") for n in range(7)]
        assert ["too many" in done.stderr for done in said] == [False] * 5 + [True] * 2
        assert server.count_binds(f"uid=carol,{PEOPLE}") == 5
        next(one for one in cluster.managers if "duty.taken" in one.text()).kill()
        wait_until(lambda: sum("duty.taken" in m.text() for m in cluster.managers) > 1, "it moved")
        bob.ok(*CREATE)
        server.change(f"uid=bob,{PEOPLE}", "add", "pwdAccountLockedTime", "000001010000Z")
        wait_until(lambda: "access of bob" in office.findings(), "the check ran", 5 * CHECK_S)
        bob.refused(3, "secret", "ls")
